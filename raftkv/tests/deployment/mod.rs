//! Tests the files in `deploy/`, and nodes in containers.

mod container_host;
mod deploy;
mod helm_chart;
mod monitoring;
mod symbols;
