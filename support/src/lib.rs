//! What the broker's shell, the Kafka client and the platform's parts all need. It knows none of Kafka's messages.
//!
//! [`clock`] is the wall clock, and [`memory`] the budget of the platform's parts. [`text`], [`properties`] and [`providers`]
//! read users' files, and [`time`] their times. [`Dial`] opens streams, with the keys that [`key_watcher`] follows and the
//! proxy in [`outbound`]. [`web`] is the HTTP client, and [`oauth`] talks to identity providers. [`java`] writes
//! numbers as Kafka does.

pub mod clock;
mod dial;
mod file;
mod file_states;
pub mod java;
pub mod key_watcher;
pub mod memory;
pub mod oauth;
pub mod outbound;
pub mod properties;
pub mod providers;
pub mod security_settings;
pub mod socket;
pub mod sync;
pub mod text;
pub mod time;
pub mod web;

pub use dial::{Dial, DialFuture, LoginStream, Stream, Tcp, WebLogin, WebToken};
pub use file::{read_setting_file, read_setting_text};
pub use file_states::FileStates;
pub use security_settings::SettingError;
