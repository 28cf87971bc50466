//! Compares geo searches over many locations with a real Redis. The gaps between the cells of a search hold
//! few members in some searches and many in others.

use super::redis::{RespReply, both};
use super::*;

#[tokio::test]
async fn searches_among_many_locations_match_redis() {
    let (_slave, _redis, mut one, mut other) = both().await;
    let row = |row| {
        let locations = (0..64).map(|column| format!(" 10.{column:02} 10.{row:02} {column}/{row}"));
        format!("geoadd places{}", String::from_iter(locations))
    };
    let search = |number: usize| {
        let (east, north, size) = (number * 137 % 700, number * 389 % 700, 0.7 + (number % 12) as f64 * 1.9);
        let shape = match number % 5 {
            0 => format!("bybox {size} {}", size * 2.0),
            _ => format!("byradius {size}"),
        };
        format!("geosearch places fromlonlat 10.{east:03}1 10.{north:03}3 {shape} km")
    };
    let mut found = 0;
    for command in (0..64).map(row).chain((0..100).map(search)) {
        let mut answers = Vec::new();
        for server in [&mut one, &mut other] {
            server.stream.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
            let mut answer = server.next().await;
            if let RespReply::All(_, members) = &mut answer {
                members.sort();
                found += members.len();
            }
            answers.push(answer);
        }
        assert!(answers[0] == answers[1], "{command}");
    }
    assert!(found > 10_000, "{found}");
}
