//! The nervix-loopback executable.

fn main() -> std::process::ExitCode {
    nervix_loopback::main()
}
