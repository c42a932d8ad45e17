//! Links the image without start files and libraries, at the addresses of `image.ld`.

fn main() {
    println!("cargo:rerun-if-changed=image.ld");
    // Checkouts share a target folder, so the linker must not depend on the path of one of them.
    let folder = std::env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    let script = format!("{folder}/image.ld");
    std::fs::copy("image.ld", &script).expect("the linker script can be copied");
    for argument in
        ["-nostartfiles", "-nostdlib", "-static", "-no-pie", "-Wl,--build-id=none,-z,norelro", "-T", &script]
    {
        println!("cargo:rustc-link-arg-bin=raftkv-boot={argument}");
    }
}
