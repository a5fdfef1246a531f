//! The profiles of Amazon's tools, in `~/.aws/credentials` and `~/.aws/config`.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};

use super::credentials::{AssumeRoleParams, CredentialSource, assumed, credential};
use super::region::Environment;

/// The most profiles in a chain of `source_profile`.
const CHAIN_MAX: usize = 10;

/// The settings of one profile, by names in lower case.
type Profile = BTreeMap<String, String>;

/// The two files.
#[derive(Clone, Debug)]
pub(crate) struct ProfileFiles {
    config: Option<PathBuf>,
    credentials: Option<PathBuf>,
}

impl ProfileFiles {
    pub(crate) fn find(environment: Environment) -> ProfileFiles {
        let path = |variable: &str, name: &str| match environment(variable) {
            Some(path) => Some(PathBuf::from(path)),
            None => environment("HOME").map(|home| PathBuf::from(home).join(".aws").join(name)),
        };
        ProfileFiles {
            config: path("AWS_CONFIG_FILE", "config"),
            credentials: path("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        }
    }

    /// The settings of a profile; none if the files lack it.
    pub(crate) fn read(&self, name: &str) -> Result<Profile, String> {
        let mut profile = Profile::new();
        for path in [&self.config, &self.credentials].into_iter().flatten() {
            match std::fs::File::open(path).and_then(klamm_support::text::read) {
                Ok(text) => profile.extend(section(&text, name)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(format!("{}: {error}", path.display())),
            }
        }
        Ok(profile)
    }

    /// The credentials of a profile; `None` if it names none.
    pub(crate) fn credentials(
        &self,
        name: &str,
        region: &str,
        environment: Environment,
    ) -> Result<Option<AwsCredentialProvider>, String> {
        let mut roles = Vec::new();
        let mut name = name.to_owned();
        let mut provider: AwsCredentialProvider = loop {
            let profile = self.read(&name)?;
            let has_keys = profile.contains_key("aws_access_key_id");
            // A source profile with both a role and keys gives its keys, also if it is its own source.
            if !profile.contains_key("role_arn") || has_keys && !roles.is_empty() {
                match (has_keys, profile.keys().find(|key| needs_other_program(key))) {
                    (_, Some(setting)) => {
                        return Err(format!(
                            "the AWS profile {name} has {setting}, which is not supported. Put its keys into variables with \
                             `aws configure export-credentials --profile {name} --format env`"
                        ));
                    }
                    (true, None) => {
                        let files = self.clone();
                        break Arc::new(ProfileKeys { files, name });
                    }
                    (false, None) if roles.is_empty() => return Ok(None),
                    (false, None) => return Err(format!("the AWS profile {name} has no keys")),
                }
            }
            if roles.len() == CHAIN_MAX {
                return Err(format!(
                    "the source_profile of the AWS profile {name} leads in a circle"
                ));
            }
            roles.push(profile.clone());
            let source = match profile.get("credential_source").map(String::as_str) {
                Some("Environment") => CredentialSource::Variables,
                Some("EcsContainer") => CredentialSource::Container,
                Some("Ec2InstanceMetadata") => CredentialSource::Instance,
                _ => {
                    let problem = format!(
                        "the AWS profile {name} needs source_profile or credential_source for its role"
                    );
                    name = profile.get("source_profile").ok_or(problem)?.clone();
                    continue;
                }
            };
            let found = source.find(region, environment)?;
            break found.ok_or_else(|| {
                format!("the credential_source of the AWS profile {name} has no credentials")
            })?;
        };
        for profile in roles.iter().rev() {
            let role = AssumeRoleParams {
                arn: &profile["role_arn"],
                session: profile.get("role_session_name").map_or("klamm", String::as_str),
                external_id: profile.get("external_id").map(String::as_str),
                region,
            };
            provider = assumed(provider, role, environment)?;
        }
        Ok(Some(provider))
    }
}

fn needs_other_program(setting: &str) -> bool {
    setting.starts_with("sso_") || matches!(setting, "credential_process" | "login_session")
}

/// The settings under `[NAME]` or `[profile NAME]`.
fn section(text: &str, name: &str) -> Profile {
    let mut profile = Profile::new();
    let mut is_inside = false;
    for line in text.lines().map(str::trim) {
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let heading = heading.trim();
            is_inside = heading.strip_prefix("profile ").unwrap_or(heading).trim() == name;
        } else if is_inside
            && !line.starts_with(['#', ';'])
            && let Some((setting, value)) = line.split_once('=')
        {
            let end = [" #", " ;", "\t#", "\t;"]
                .into_iter()
                .filter_map(|comment| value.find(comment));
            let value = value[..end.min().unwrap_or(value.len())].trim();
            profile.insert(setting.trim().to_ascii_lowercase(), value.to_owned());
        }
    }
    profile
}

/// Reads a profile's keys at each use, as other programs renew temporary ones in the file.
#[derive(Debug)]
struct ProfileKeys {
    files: ProfileFiles,
    name: String,
}

impl ProfileKeys {
    fn read(&self) -> Result<AwsCredential, String> {
        let profile = self.files.read(&self.name)?;
        let value = |setting: &str| profile.get(setting).map(String::as_str);
        let required = |setting: &str| {
            value(setting).ok_or_else(|| format!("the AWS profile {} has no {setting}", self.name))
        };
        credential(
            required("aws_access_key_id")?,
            required("aws_secret_access_key")?,
            value("aws_session_token"),
        )
    }
}

#[async_trait]
impl CredentialProvider for ProfileKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read()
            .map(Arc::new)
            .map_err(|problem| object_store::Error::Generic {
                store: "profile",
                source: problem.into(),
            })
    }
}
