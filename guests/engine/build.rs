fn main() {
    // `STACK_BYTES` in src/state.rs must stay below this.
    println!("cargo::rustc-link-arg=-zstack-size={}", 2 << 20);
}
