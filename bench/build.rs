//! Sets `cfg(frame_pointers)` for the flame graph if this build has frame pointers. A build may lack them, because
//! `cargo install --git` does not read `.cargo/config.toml`.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(frame_pointers)");
    println!("cargo::rerun-if-changed=build.rs");
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    if flags.contains("force-frame-pointers=yes") || flags.ends_with("force-frame-pointers") {
        println!("cargo::rustc-cfg=frame_pointers");
    }
}
