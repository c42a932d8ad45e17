//! Checks that the programs load on RHEL 9, which is the oldest system for which the tarball is offered.

use crate::common::{RAFTKV, cli_binary};
use std::process::Command;

const GLIBC_MINOR_MAX: u32 = 34;

#[test]
#[ignore = "needs compiler: make test-all"]
fn the_programs_need_no_cxx_library_and_no_recent_c_library() {
    for program in [RAFTKV.into(), cli_binary().to_owned()] {
        let output =
            Command::new("readelf").args(["--wide", "--dynamic", "--version-info"]).arg(&program).output().unwrap();
        let listing = String::from_utf8(output.stdout).unwrap();
        assert!(!listing.contains("libstdc++"), "{} links the C++ library dynamically", program.display());
        let minor = |rest: &str| rest.split(|it: char| !it.is_ascii_digit()).next()?.parse::<u32>().ok();
        let newest = listing.split("Name: GLIBC_2.").skip(1).filter_map(minor).max().unwrap();
        assert!(newest <= GLIBC_MINOR_MAX, "{} needs glibc 2.{newest}; build on Debian 12", program.display());
    }
}
