//! Compares geo searches over many locations with a real Redis. The gaps between the cells of a search hold
//! few members in some searches and many in others.

use super::redis::{RespReply, both};
use super::*;

#[tokio::test]
#[ignore = "needs Redis"]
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
            let answer = server.next().await;
            if let RespReply::All(_, members) = &answer {
                found += members.len();
            }
            answers.push(answer);
        }
        assert!(answers[0] == answers[1], "{command}");
    }
    assert!(found > 10_000, "{found}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unsorted_searches_of_any_size_have_the_order_of_redis() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    let mut random = super::differential::Random(1);
    let mut within = |end: f64| (random.below(2_000_000) as f64 / 1e6 - 1.0) * end;
    for round in 0..300 {
        let (east, north, degrees) = (within(180.0), within(84.0), 40.0 / 1.7_f64.powi(round % 23));
        let places = String::from_iter((0..30).map(|name| {
            let longitude = (east + within(degrees) + 180.0).rem_euclid(360.0) - 180.0;
            format!(" {longitude} {} {name}", (north + within(degrees)).clamp(-85.0, 85.0))
        }));
        let (search, km) =
            (format!("geosearch g fromlonlat {east} {north}"), degrees * (90.0 + within(30.0)));
        for command in [
            format!("geoadd g{places}"),
            format!("{search} byradius {km} km"),
            format!("{search} bybox {km} {} km", km * 2.0),
            format!("{search} byradius {km} km count 7 any"),
            format!("eval \"return redis.call(unpack(ARGV))\" 1 g georadiusbymember g 0 {km} km"),
        ] {
            for server in [&mut ours, &mut theirs] {
                server.stream.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
            }
            assert_eq!(ours.next().await, theirs.next().await, "{command}");
        }
    }
}
