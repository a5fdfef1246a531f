//! SCRAM users and access rules.

use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResult, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use klamm_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::messages::describe_acls::DescribeAclsRequest;
use klamm_protocol::messages::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResult, UserName,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::Secret;
use klamm_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use klamm_security::sasl::{ITERATIONS, ScramHash};

use super::Admin;
use crate::Error;

/// The filter value that matches anything.
const ANY: i8 = 1;

/// A user's password for one SCRAM mechanism.
#[derive(Clone, Debug)]
pub struct NewPassword {
    /// The mechanism.
    pub hash: ScramHash,
    /// How often the password is hashed.
    pub iterations: u32,
    /// The password.
    pub password: Secret,
}

impl NewPassword {
    fn upsertion(&self, user: &Str) -> ScramCredentialUpsertion {
        let mut salt = vec![0; 16];
        // Without random numbers, TLS and logins do not work either.
        aws_lc_rs::rand::fill(&mut salt).expect("the operating system gives random numbers");
        ScramCredentialUpsertion {
            name: user.clone(),
            mechanism: self.hash as i8,
            iterations: self.iterations.cast_signed(),
            salted_password: self
                .hash
                .salt(self.password.reveal(), &salt, self.iterations)
                .into(),
            salt: salt.into(),
        }
    }
}

/// Like [`Error::check`], and names the rights that requests about users take, which the brokers leave out.
fn check_users(what: impl FnOnce() -> String, code: ErrorCode, message: Option<&Str>) -> Result<(), Error> {
    let denial = (code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED).then(|| {
        Str::from_static(
            "The principal lacks a right on the cluster: DESCRIBE to list users, or ALTER to change them",
        )
    });
    Error::check(what, code, denial.as_ref().or(message))
}

impl Admin {
    /// All SCRAM users, with their mechanisms.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn scram_users(&self) -> Result<Vec<DescribeUserScramCredentialsResult>, Error> {
        // Null also means all users, but Kafka never responds to it if it lacks the right.
        let request = DescribeUserScramCredentialsRequest {
            users: Some(Vec::new()),
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || "listing users".to_owned();
        check_users(what, response.error_code, response.error_message.as_ref())?;
        Ok(response.results)
    }

    /// The mechanisms for which a user has a password; none if there is no such user.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn scram_hashes(&self, user: &Str) -> Result<Vec<ScramHash>, Error> {
        let request = DescribeUserScramCredentialsRequest {
            users: Some(vec![UserName { name: user.clone() }]),
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || format!("user {user}");
        check_users(what, response.error_code, response.error_message.as_ref())?;
        let mut hashes = Vec::new();
        for result in &response.results {
            if result.error_code != ErrorCode::RESOURCE_NOT_FOUND {
                Error::check(what, result.error_code, result.error_message.as_ref())?;
            }
            let infos = result.credential_infos.iter();
            hashes.extend(infos.filter_map(|info| ScramHash::from_number(info.mechanism)));
        }
        Ok(hashes)
    }

    /// Sets a user's password for these mechanisms, as one [change](Admin::change_passwords).
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn set_password(
        &self,
        user: &Str,
        hashes: &[ScramHash],
        password: &Secret,
    ) -> Result<(), Error> {
        let new = |hash: &ScramHash| NewPassword {
            hash: *hash,
            iterations: ITERATIONS,
            password: password.clone(),
        };
        self.change_passwords(user, &[], &Vec::from_iter(hashes.iter().map(new)))
            .await
    }

    /// Removes all passwords of a user, as one [change](Admin::change_passwords). Returns whether there was one.
    ///
    /// # Errors
    /// If the cluster refuses a request.
    pub async fn delete_user(&self, user: &Str) -> Result<bool, Error> {
        let hashes = self.scram_hashes(user).await?;
        if !hashes.is_empty() {
            self.change_passwords(user, &hashes, &[]).await?;
        }
        Ok(!hashes.is_empty())
    }

    /// Removes and sets passwords of a user. Only salted hashes are sent.
    ///
    /// Klamm makes all changes or none. Apache Kafka refuses two changes of one user in a request, and then gets one
    /// request for each.
    ///
    /// # Errors
    /// If the cluster refuses a request.
    ///
    /// # Panics
    /// If a password has 0 iterations.
    pub async fn change_passwords(
        &self,
        user: &Str,
        deleted: &[ScramHash],
        new: &[NewPassword],
    ) -> Result<(), Error> {
        let request = |deleted: &[ScramHash], new: &[NewPassword]| AlterUserScramCredentialsRequest {
            deletions: Vec::from_iter(deleted.iter().map(|hash| ScramCredentialDeletion {
                name: user.clone(),
                mechanism: *hash as i8,
            })),
            upsertions: new.iter().map(|one| one.upsertion(user)).collect(),
        };
        let repeats_mechanism = new.iter().any(|one| deleted.contains(&one.hash));
        match self.alter_user(request(deleted, new)).await {
            Err(error) if error.code() == Some(ErrorCode::DUPLICATE_RESOURCE) && !repeats_mechanism => {}
            result => return result,
        }
        for one in new.chunks(1) {
            self.alter_user(request(&[], one)).await?;
        }
        for one in deleted.chunks(1) {
            self.alter_user(request(one, &[])).await?;
        }
        Ok(())
    }

    async fn alter_user(&self, request: AlterUserScramCredentialsRequest) -> Result<(), Error> {
        let response = self.cluster.call_any(&request).await?;
        let refused = |result: &&AlterUserScramCredentialsResult| !result.error_code.is_none();
        match response.results.iter().find(refused) {
            None => Ok(()),
            Some(result) => {
                let what = || format!("user {}", result.user);
                check_users(what, result.error_code, result.error_message.as_ref())
            }
        }
    }

    /// Whether the cluster has an authorizer. The user needs no right for this, as only an authorizer denies a request.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses the request for another reason.
    pub async fn has_authorizer(&self) -> Result<bool, Error> {
        let request = DescribeAclsRequest {
            resource_type_filter: ResourceType::Cluster as i8,
            pattern_type_filter: ANY,
            operation: Operation::ClusterAction as i8,
            permission_type: ANY,
            resource_name_filter: None,
            principal_filter: None,
            host_filter: None,
        };
        let response = self.cluster.call_any(&request).await?;
        match response.error_code {
            klamm_protocol::ErrorCode::SECURITY_DISABLED => Ok(false),
            klamm_protocol::ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Ok(true),
            code => Error::check(
                || "listing ACLs".to_owned(),
                code,
                response.error_message.as_ref(),
            )
            .map(|()| true),
        }
    }

    /// All access rules.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn acls(&self) -> Result<Vec<Acl>, Error> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            pattern_type_filter: ANY,
            operation: ANY,
            permission_type: ANY,
            resource_name_filter: None,
            principal_filter: None,
            host_filter: None,
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || "listing ACLs".to_owned();
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        let mut acls = Vec::new();
        for resource in &response.resources {
            for acl in &resource.acls {
                // Leaves out rules with types or operations that this client does not know.
                acls.extend((|| {
                    Some(Acl {
                        resource_type: ResourceType::from_number(resource.resource_type)?,
                        pattern: PatternType::from_number(resource.pattern_type)?,
                        name: (&*resource.resource_name).into(),
                        principal: (&*acl.principal).into(),
                        host: (&*acl.host).into(),
                        operation: Operation::from_number(acl.operation)?,
                        permission: Permission::from_number(acl.permission_type)?,
                    })
                })());
            }
        }
        Ok(acls)
    }

    /// Adds access rules.
    ///
    /// # Errors
    /// The first refusal of the cluster.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), Error> {
        let creations = acls.iter().map(|acl| AclCreation {
            resource_type: acl.resource_type.number(),
            resource_name: (&*acl.name).into(),
            resource_pattern_type: acl.pattern.number(),
            principal: (&*acl.principal).into(),
            host: (&*acl.host).into(),
            operation: acl.operation.number(),
            permission_type: acl.permission.number(),
        });
        let request = CreateAclsRequest {
            creations: creations.collect(),
        };
        let response = self.cluster.call_any(&request).await?;
        for (acl, result) in acls.iter().zip(&response.results) {
            Error::check(
                || acl.to_string(),
                result.error_code,
                result.error_message.as_ref(),
            )?;
        }
        Ok(())
    }

    /// Removes exactly these access rules; returns how many of them existed.
    ///
    /// # Errors
    /// The first refusal of the cluster.
    pub async fn delete_acls(&self, acls: &[Acl]) -> Result<usize, Error> {
        let filters = acls.iter().map(|acl| DeleteAclsFilter {
            resource_type_filter: acl.resource_type.number(),
            resource_name_filter: Some((&*acl.name).into()),
            pattern_type_filter: acl.pattern.number(),
            principal_filter: Some((&*acl.principal).into()),
            host_filter: Some((&*acl.host).into()),
            operation: acl.operation.number(),
            permission_type: acl.permission.number(),
        });
        let request = DeleteAclsRequest {
            filters: filters.collect(),
        };
        let response = self.cluster.call_any(&request).await?;
        let mut deleted = 0;
        for (acl, result) in acls.iter().zip(&response.filter_results) {
            Error::check(
                || acl.to_string(),
                result.error_code,
                result.error_message.as_ref(),
            )?;
            deleted += result.matching_acls.len();
        }
        Ok(deleted)
    }
}
