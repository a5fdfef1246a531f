//! SCRAM users and access rules.

use klamm_protocol::Str;
use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResult, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use klamm_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::messages::describe_acls::DescribeAclsRequest;
use klamm_protocol::messages::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResult,
};
use klamm_security::Secret;
use klamm_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use klamm_security::sasl::{ITERATIONS, ScramHash};

use super::Admin;
use crate::Error;

/// The filter value that matches anything.
const ANY: i8 = 1;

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
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        Ok(response.results)
    }

    /// Sets a user's password for SCRAM-SHA-256 or -512. Only the salted hash is sent.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn set_password(&self, user: &Str, hash: ScramHash, password: &Secret) -> Result<(), Error> {
        self.set_password_with(user, hash, password, ITERATIONS).await
    }

    /// Like [`Admin::set_password`], with a chosen number of iterations.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    ///
    /// # Panics
    /// If `iterations` is 0.
    pub async fn set_password_with(
        &self,
        user: &Str,
        hash: ScramHash,
        password: &Secret,
        iterations: u32,
    ) -> Result<(), Error> {
        let mut salt = vec![0; 16];
        // Without random numbers, TLS and logins do not work either.
        aws_lc_rs::rand::fill(&mut salt).expect("the operating system gives random numbers");
        let upsertion = ScramCredentialUpsertion {
            name: user.clone(),
            mechanism: hash as i8,
            iterations: iterations.cast_signed(),
            salted_password: hash.salt(password.reveal(), &salt, iterations).into(),
            salt: salt.into(),
        };
        let request = AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..AlterUserScramCredentialsRequest::default()
        };
        self.alter_user(request).await
    }

    /// Removes a user's password for one mechanism.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn delete_password(&self, user: &Str, hash: ScramHash) -> Result<(), Error> {
        let deletion = ScramCredentialDeletion {
            name: user.clone(),
            mechanism: hash as i8,
        };
        let request = AlterUserScramCredentialsRequest {
            deletions: vec![deletion],
            ..AlterUserScramCredentialsRequest::default()
        };
        self.alter_user(request).await
    }

    async fn alter_user(&self, request: AlterUserScramCredentialsRequest) -> Result<(), Error> {
        let response = self.cluster.call_any(&request).await?;
        let refused = |result: &&AlterUserScramCredentialsResult| !result.error_code.is_none();
        match response.results.iter().find(refused) {
            None => Ok(()),
            Some(result) => {
                let what = || format!("user {}", result.user);
                Error::check(what, result.error_code, result.error_message.as_ref())
            }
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
