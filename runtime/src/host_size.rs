//! Finds the processors and the memory that a host and its cgroup allow, with cgroup v1 or v2.

use std::path::Path;

use dkc_base::units::parse_size;
use dkc_cluster::config::sizing::HostSize;

const VARIABLE: &str = "DKC_HOST_SIZE";

/// The value of the variable `DKC_HOST_SIZE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeSource {
    /// The variable is not set, so each host reports its size.
    Hosts,
    /// Every host counts as having this size.
    Assumed(HostSize),
    /// Nothing depends on the size of a host.
    Off,
}

impl SizeSource {
    pub fn from_environment() -> Result<SizeSource, String> {
        SizeSource::parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
    }

    fn parse(text: &str) -> Result<SizeSource, String> {
        let size = |(cores, memory): (&str, &str)| {
            let cores = cores.parse().ok().filter(|cores| *cores > 0)?;
            Some(SizeSource::Assumed(HostSize { cores, memory_bytes: parse_size(memory).ok()? }))
        };
        let text = text.trim();
        match text {
            "" => Ok(SizeSource::Hosts),
            "off" => Ok(SizeSource::Off),
            _ => text
                .split_once(',')
                .and_then(size)
                .ok_or_else(|| format!("{VARIABLE} is off, or cores and memory such as 4,16GiB, not {text}")),
        }
    }
}

/// Reads the lines of `/proc/meminfo` and of the shell's `size.sh`, and returns the lowest limits. The
/// machine's memory is divided among the `containers` that run on its kernel.
pub fn parse(report: &str, containers: usize) -> Option<HostSize> {
    let (mut cores, mut total, mut cores_max, mut bytes_max) = (None, None, u64::MAX, u64::MAX);
    for line in report.lines() {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        // A cgroup without a limit has `max` or -1.
        let mut number = || words.next()?.parse::<u64>().ok().filter(|number| *number > 0);
        match (name, number(), number()) {
            ("cores", count, _) => cores = count,
            ("MemTotal:", Some(kib), _) => total = Some(kib.saturating_mul(1024) / containers.max(1) as u64),
            ("memory", Some(bytes), _) => bytes_max = bytes_max.min(bytes),
            ("quota", Some(time), Some(period)) => cores_max = cores_max.min((time / period).max(1)),
            _ => {}
        }
    }
    Some(HostSize { cores: cores?.min(cores_max) as usize, memory_bytes: total?.min(bytes_max) })
}

/// Returns the size of this process's container, or `None` if no cgroup limits its memory. It reads the
/// files below `root` itself, because an image may have no shell.
pub(crate) fn of_container(root: &Path) -> Option<HostSize> {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut report = format!("{}\ncores {}\n", read("proc/meminfo"), dkc_platform::host::cores());
    let machine = parse(&report, 1)?;
    for line in read("proc/self/cgroup").lines() {
        let (mount, files, group): (&str, &[&str], &str) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        for group in Path::new(group).ancestors().map(Path::display) {
            let limits = files.iter().map(|file| read(&format!("sys/fs/cgroup/{mount}{group}/{file}")));
            report.extend(limits.map(|limit| format!("memory {limit}\n")));
        }
    }
    parse(&report, 1).filter(|size| *size != machine)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_is_empty_or_off_or_a_size() {
        let size = HostSize { cores: 4, memory_bytes: 1 << 34 };
        assert_eq!(SizeSource::parse("4,16GiB"), Ok(SizeSource::Assumed(size)));
        assert_eq!(SizeSource::parse(" off\n"), Ok(SizeSource::Off));
        assert!(["4", "0,1GiB", "4,much"].iter().all(|text| SizeSource::parse(text).is_err()));
    }

    #[test]
    fn a_container_has_the_lowest_memory_limit_of_its_cgroups() {
        for (groups, file, limit, want) in [
            ("0::/a/b", "a/memory.max", "4096\n", Some(4096)),
            ("0::/", "memory.high", "4096\n", Some(4096)),
            ("0::/", "memory.max", "max\n", None),
            ("4:memory:/docker/1\n0::/", "memory/memory.limit_in_bytes", "4096\n", Some(4096)),
            ("4:memory:/", "memory/memory.limit_in_bytes", "9223372036854771712\n", None),
        ] {
            let (root, file) = (tempfile::tempdir().unwrap(), format!("sys/fs/cgroup/{file}"));
            for (path, text) in
                [("proc/meminfo", "MemTotal: 64 kB"), ("proc/self/cgroup", groups), (&file, limit)]
            {
                let path = root.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            assert_eq!(of_container(root.path()).map(|size| size.memory_bytes), want, "{file}");
        }
    }
}
