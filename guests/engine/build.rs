fn main() {
    // `STACK_BYTES` in src/lib.rs must stay below this.
    println!("cargo::rustc-link-arg=-zstack-size={}", 2 << 20);
}
