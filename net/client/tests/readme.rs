//! Checks that the README's program is an example, which `cargo test` compiles.

#[test]
fn the_readme_has_the_first_program() {
    let example = include_str!("../examples/first_program.rs");
    let program = &example[example.find("use millrace_client").unwrap()..];
    let block = format!("```rust\n{program}```");
    assert!(include_str!("../README.md").contains(&block), "{block}");
}
