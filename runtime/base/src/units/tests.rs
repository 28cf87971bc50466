use proptest::prelude::*;

use super::UnitError::*;
use super::*;

const ALL: [Unit; 4] = [Unit::Bytes, Unit::BytesPerSecond, Unit::Milliseconds, Unit::Seconds];

#[test]
fn sizes_are_read_as_people_write_them() {
    for (text, want) in [
        ("0", Ok(0)),
        ("+1024", Ok(1024)),
        ("100B", Ok(100)),
        ("2GiB", Ok(2 << 30)),
        (" 2 gib ", Ok(2 << 30)),
        ("2Gi", Ok(2 << 30)),
        ("1.5GB", Ok(1_500_000_000)),
        ("2G", Ok(2_000_000_000)),
        ("512M", Ok(512_000_000)),
        (".5KiB", Ok(512)),
        ("1.001MB", Ok(1_001_000)),
        ("1.1KiB", Ok(1126)),
        ("18446744073709551615", Ok(u64::MAX)),
        ("18446744073709551616", Err(TooLarge)),
        ("16777216TiB", Err(TooLarge)),
        (&"9".repeat(60), Err(TooLarge)),
        ("1.5", Err(Fraction("bytes, or a unit as in 1.5GiB"))),
        ("5s", Err(TimeForSize)),
        ("1m30s", Err(TimeForSize)),
    ] {
        assert_eq!(parse_size(text), want, "{text}");
    }
    for text in ["", ".", "GiB", "-1", "1,5GB", "1.2.3MB", "2GiB2", "1e9", "2 parsecs", "２GiB", "1MiB/s"] {
        assert_eq!(parse_size(text), Err(NotASize), "{text}");
    }
    assert_eq!(Unit::BytesPerSecond.parse("64MiB/s"), Ok(64 << 20));
    assert_eq!(parse_size_rounding_down("1.5"), Ok(1));
}

#[test]
fn times_are_read_as_people_write_them() {
    for (text, want) in [
        ("250", Ok(250)),
        ("5s", Ok(5_000)),
        ("5 Seconds", Ok(5_000)),
        ("500MS", Ok(500)),
        ("1m30s", Ok(90_000)),
        ("1h 30min", Ok(5_400_000)),
        ("1.5h", Ok(5_400_000)),
        ("2000us", Ok(2)),
        ("1month", Ok(2_630_016_000)),
        ("5M", Err(UnitError::AmbiguousMonth)),
        ("0.5", Err(Fraction("milliseconds"))),
        ("1500us", Err(Fraction("milliseconds"))),
        ("0.5ns", Err(Fraction("nanoseconds"))),
        ("18446744073709551615s", Err(TooLarge)),
        ("18446744073709551615s 1000ms", Err(TooLarge)),
        ("64MiB", Err(SizeForTime)),
    ] {
        assert_eq!(Unit::Milliseconds.parse(text), want, "{text}");
    }
    for text in ["", "s", "-1", "-1s", "1m30", "1H30M", "1,5s", "5 parsecs", "5m s"] {
        assert_eq!(Unit::Milliseconds.parse(text), Err(NotATime), "{text}");
    }
    assert_eq!(Unit::Seconds.parse("2m"), Ok(120));
    assert_eq!(parse_time("1M", SECOND), Ok(2_630_016 * SECOND));
    assert_eq!(Unit::Seconds.parse("1500ms"), Err(Fraction("seconds")));
}

#[test]
fn sizes_are_printed_in_binary_units() {
    for (bytes, want) in [
        (0, "0 B"),
        (1023, "1023 B"),
        (1024, "1 KiB"),
        (1536, "1.5 KiB"),
        (10_230, "10 KiB"),
        ((1 << 20) - 1, "1 MiB"),
        (60_000_000, "57 MiB"),
        (256 << 20, "256 MiB"),
        (1_500_000_000, "1.4 GiB"),
        (u64::MAX, "16777216 TiB"),
    ] {
        assert_eq!(format_size(bytes), want);
    }
}

#[test]
fn a_size_is_spelled_in_the_largest_unit_that_divides_it() {
    for text in ["1001B", "5kB", "125KiB", "300MB", "1000MiB", "2GB", "2GiB", "3TB"] {
        assert_eq!(Unit::Bytes.spell(parse_size(text).unwrap()), text);
    }
}

/// Numbers of every magnitude, many of them round.
fn any_number() -> impl Strategy<Value = u64> {
    let factor = prop::sample::select(vec![1_u64, 60, 1_000, 1 << 10, 3_600_000, 1 << 30, 1 << 50]);
    (any::<u64>(), 0..64_u32, factor).prop_map(|(bits, shift, factor)| (bits >> shift).wrapping_mul(factor))
}

proptest! {
    #[test]
    fn plain_numbers_and_spelled_values_are_read_back_exactly(value in any_number()) {
        for unit in ALL {
            prop_assert_eq!(unit.parse(&value.to_string()), Ok(value));
            prop_assert_eq!(unit.parse(&unit.spell(value)), Ok(value));
        }
    }

    #[test]
    fn a_size_is_its_number_times_its_unit(
        thousandths in any_number(),
        (name, factor) in prop::sample::select(vec![
            ("kB", 1_000_u128), ("KiB", 1 << 10), (" mb", 1_000_000), ("Mi", 1 << 20),
            ("G", 1_000_000_000), (" GIB", 1 << 30), ("TB", 1_000_000_000_000), ("tib", 1 << 40),
        ]),
    ) {
        let text = format!("{}.{:03}{name}", thousandths / 1_000, thousandths % 1_000);
        let want = u64::try_from(u128::from(thousandths) * factor / 1_000).map_err(|_| TooLarge);
        prop_assert_eq!(parse_size(&text), want);
    }

    #[test]
    fn a_time_is_the_sum_of_its_terms(h in 0..9_999_u64, m in 0..999_u64, s in 0..999_u64, ms in 0..9_999_u64) {
        let want = ((h * 60 + m) * 60 + s) * 1_000 + ms;
        prop_assert_eq!(Unit::Milliseconds.parse(&format!("{h}h{m}m {s} s{ms}ms")), Ok(want));
    }

    #[test]
    fn a_printed_size_can_be_typed_and_is_within_five_percent(bytes in any_number()) {
        let bytes = bytes / 2;
        let read = parse_size(&format_size(bytes)).unwrap();
        prop_assert!(read.abs_diff(bytes) <= bytes / 20, "{}", format_size(bytes));
    }

    #[test]
    fn no_text_panics_and_errors_name_the_wanted_kind(text in "[0-9. +a-zA-Zµ２é/-]{0,12}|[0-9.]{0,60}[a-z]{0,3}") {
        prop_assert!(!matches!(parse_size(&text), Err(NotATime | SizeForTime)));
        prop_assert!(!matches!(Unit::Seconds.parse(&text), Err(NotASize | TimeForSize)));
    }
}
