//! Tests the rules that hold for every request, whichever API it arrives through.

mod clocks;
mod rates;
mod responses;
mod restarts;
mod streams;

use crate::common::{Cluster, DEADLINE};
use axum::body::Body;
use client::{Client, CredentialPaths, Credentials};
use hyper::Request;

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

fn post(path: &str, json: &str) -> Request<Body> {
    Request::post(path).body(json.to_owned().into()).unwrap()
}

fn authorized(mut request: Request<Body>, authorization: &str) -> Request<Body> {
    request.headers_mut().insert("authorization", authorization.parse().unwrap());
    request
}

/// Adds a user with the role `root`, and writes its certificate to a directory of the same name.
fn add_root(cluster: &Cluster, name: &str) {
    cluster.sh(&format!(
        "raftkv-cli user add {name} --role root; raftkv-cli user certificate {name} --ca-dir out/ca --out {name}"
    ));
}

/// Returns a client with the certificate in this directory.
fn client_of(cluster: &Cluster, node: usize, directory: &str) -> Client {
    let [authority, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|file| cluster.path(directory).join(file));
    let credentials = Credentials::load(&CredentialPaths { authority, certificate, key }).unwrap();
    let endpoints = [cluster.nodes[node].client_address()];
    Client::builder().endpoints(endpoints).credentials(credentials).timeout(DEADLINE).build().unwrap()
}
