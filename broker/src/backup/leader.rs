//! A broker's steps in a backup, which it runs at the backup coordinator's request.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_storage::LogKey;
use klamm_storage::backup::{LogBackup, Manifest};
use klamm_storage::tier::Bucket;

use super::grace_periods::GracePeriods;
use super::uploads::{BackupUploads, UploadedState, named};
use crate::base::deadlines::earliest;
use crate::base::limits::BACKUP_HOLD_MS;
use crate::context::{Context, CutHolder};
use crate::job::Job;
use crate::job::backup::{BackupJob, LeaderOutcome, Task};
use crate::replica::Replicas;

/// A backup is given up if its coordinator is silent for this long.
const SILENCE_MS: u64 = 20_000;

/// Backs up the partitions that this broker leads.
pub(super) struct BackupLeader {
    bucket: Arc<dyn Bucket>,
    pub serves: bool,
    /// The manifest that backups build on, with its number.
    base: Option<(i64, Arc<Manifest>)>,
    is_loading: bool,
    /// Why the base could not be loaded. It is reported to the coordinator once.
    load_failure: Option<String>,
    /// Logs that got further than the base in backups that were not finished. So a large first backup gets done, even
    /// if each attempt fails. It is valid while `finished` equals the value in the metadata; after that, its objects
    /// may be deleted.
    progress: BTreeMap<LogKey, LogBackup>,
    finished: i64,
    grace_periods: GracePeriods,
    part: Option<LocalBackup>,
}

/// This broker's part in one backup.
struct LocalBackup {
    number: i64,
    /// When it is given up.
    deadline_ms: u64,
    stage: BackupStage,
}

enum BackupStage {
    Held(Box<BackupUploads>),
    Uploading(Box<BackupUploads>),
    /// The bytes of batches; and the report, once a job has encoded it.
    Done(u64, Option<Bytes>),
    Failed(String),
}

type StepError = (ErrorCode, String);

fn not_yet(reason: impl Into<String>) -> StepError {
    (ErrorCode::REQUEST_TIMED_OUT, reason.into())
}

fn failed(reason: impl Into<String>) -> StepError {
    (ErrorCode::KAFKA_STORAGE_ERROR, reason.into())
}

impl BackupLeader {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> BackupLeader {
        BackupLeader {
            bucket,
            serves: false,
            base: None,
            is_loading: false,
            load_failure: None,
            progress: BTreeMap::new(),
            finished: 0,
            grace_periods: GracePeriods::default(),
            part: None,
        }
    }

    /// The manifest with this number, if it is loaded.
    pub(crate) fn base(&self, number: i64) -> Option<Arc<Manifest>> {
        let base = self.base.as_ref().filter(|(loaded, _)| *loaded == number);
        base.map(|(_, manifest)| Arc::clone(manifest))
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let part = self.part.as_ref()?;
        let uploads_ms = match &part.stage {
            BackupStage::Uploading(uploads) => uploads.next_deadline_ms(),
            _ => None,
        };
        earliest([Some(part.deadline_ms), uploads_ms])
    }

    pub(crate) fn respond(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        request: &BackupRequest,
    ) -> BackupResponse {
        let number = request.number;
        let is_it = self.part.as_ref().is_some_and(|part| part.number == number);
        let result = match request.step {
            backup::PREPARE => self.prepare(cx, replicas, number).and_then(|()| {
                let (_, unready) = replicas.cut(cx);
                self.check_grace_period(cx, &unready).map_err(not_yet)
            }),
            backup::HOLD => self.hold(cx, replicas, number),
            backup::RELEASE if is_it => self.release(cx, replicas, request),
            backup::REPORT if is_it => match self.report(cx) {
                Ok(response) => return response,
                Err(refusal) => Err(refusal),
            },
            backup::RELEASE | backup::REPORT => Err(failed("it has waited too long for the next step")),
            backup::ABANDON => {
                if is_it {
                    self.end(cx, replicas, None);
                }
                Ok(())
            }
            step => Err((ErrorCode::INVALID_REQUEST, format!("there is no step {step}"))),
        };
        let (error_code, reason) = result.err().unzip();
        BackupResponse {
            error_code: error_code.unwrap_or(ErrorCode::NONE),
            error_message: reason.map(Into::into),
            ..BackupResponse::default()
        }
    }

    fn prepare(&mut self, cx: &mut Context, replicas: &mut Replicas, number: i64) -> Result<(), StepError> {
        let state = cx.image.backups.state.clone();
        match state.begun {
            _ if !self.serves => return Err(failed("it starts or stops")),
            begun if begun < number => return Err(not_yet("its metadata is behind")),
            begun if begun > number => return Err(failed("a later backup has begun")),
            _ => self.end(cx, replicas, None),
        }
        if replicas.bucket_owner().is_some_and(|owner| !owner.may_write()) {
            return Err(not_yet(
                "it is not confirmed that this cluster owns its prefix in the bucket",
            ));
        }
        if std::mem::replace(&mut self.finished, state.finished) != state.finished {
            self.progress.clear();
        }
        self.base.take_if(|(loaded, _)| *loaded != state.manifest);
        let Some(name) = state.base(&cx.image.cluster_id).filter(|_| self.base.is_none()) else {
            return Ok(());
        };
        if let Some(failure) = self.load_failure.take() {
            return Err(failed(failure));
        }
        if !std::mem::replace(&mut self.is_loading, true) {
            self.begin(cx, number, Task::Load(name));
        }
        Err(not_yet("it reads the last manifest"))
    }

    /// Fails while the backup should wait for one of these partitions.
    fn check_grace_period(&mut self, cx: &Context, unready: &[LogKey]) -> Result<(), String> {
        let excused = self.grace_periods.check_grace_period(unready, cx.now.elapsed_ms);
        excused.map_err(|key| named(cx, key, "it is not available"))
    }

    fn hold(&mut self, cx: &mut Context, replicas: &mut Replicas, number: i64) -> Result<(), StepError> {
        self.prepare(cx, replicas, number)
            .map_err(|(_, reason)| failed(reason))?;
        let cuts = replicas.cut(cx);
        self.check_grace_period(cx, &cuts.1).map_err(failed)?;
        Replicas::hold_watermarks(cx, CutHolder::Backup);
        self.part = Some(LocalBackup {
            number,
            deadline_ms: cx.now.elapsed_ms + BACKUP_HOLD_MS,
            stage: BackupStage::Held(Box::new(BackupUploads::new(cx, replicas, number, cuts))),
        });
        Ok(())
    }

    fn release(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        request: &BackupRequest,
    ) -> Result<(), StepError> {
        match self
            .part
            .take_if(|part| matches!(part.stage, BackupStage::Held(_)))
        {
            Some(LocalBackup {
                number,
                stage: BackupStage::Held(mut uploads),
                ..
            }) => {
                uploads.lost.extend(request.lost.iter().map(|lost| LogKey {
                    topic_id: TopicId(lost.topic_id),
                    partition: lost.partition,
                }));
                replicas.release_watermarks(cx, CutHolder::Backup);
                self.part = Some(LocalBackup {
                    number,
                    deadline_ms: cx.now.elapsed_ms + SILENCE_MS,
                    stage: BackupStage::Uploading(uploads),
                });
                Ok(())
            }
            _ => Err(failed("it holds no cut")),
        }
    }

    fn report(&mut self, cx: &Context) -> Result<BackupResponse, StepError> {
        let part = self
            .part
            .as_mut()
            .filter(|part| !matches!(part.stage, BackupStage::Held(_)));
        let part = part.ok_or_else(|| failed("it has not begun to upload"))?;
        part.deadline_ms = cx.now.elapsed_ms + SILENCE_MS;
        match &part.stage {
            BackupStage::Done(bytes, Some(report)) => Ok(BackupResponse {
                report: report.clone(),
                bytes: bytes.cast_signed(),
                ..BackupResponse::default()
            }),
            BackupStage::Failed(reason) => Err(failed(reason.clone())),
            _ => Err(not_yet("it uploads")),
        }
    }

    /// Ends the present stage, and frees the logs. Without a next stage, this broker's part is over.
    fn end(&mut self, cx: &mut Context, replicas: &mut Replicas, next: Option<BackupStage>) {
        let Some(part) = self.part.take() else { return };
        replicas.release_watermarks(cx, CutHolder::Backup);
        if let BackupStage::Held(uploads) | BackupStage::Uploading(uploads) = &part.stage {
            uploads.free_logs(cx, replicas);
        }
        self.part = next.map(|stage| LocalBackup { stage, ..part });
    }

    pub(crate) fn poll(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        let Some(part) = &mut self.part else { return };
        if !self.serves || part.deadline_ms <= cx.now.elapsed_ms {
            return self.end(cx, replicas, None);
        }
        let (number, BackupStage::Uploading(uploads)) = (part.number, &mut part.stage) else {
            return;
        };
        let uploaded_state = UploadedState {
            base: self.base.as_ref().map(|(_, manifest)| &**manifest),
            progress: &self.progress,
        };
        match uploads.advance_all(cx, replicas, &self.bucket, &uploaded_state) {
            Ok(None) => {}
            Ok(Some((report, bytes))) => {
                self.end(cx, replicas, Some(BackupStage::Done(bytes, None)));
                self.begin(cx, number, Task::Encode(report));
            }
            Err(reason) => self.end(cx, replicas, Some(BackupStage::Failed(reason))),
        }
    }

    fn begin(&self, cx: &mut Context, serial: i64, task: Task) {
        let bucket = Arc::clone(&self.bucket);
        cx.job(Job::Backup(Box::new(BackupJob { bucket, serial, task })));
    }

    /// Handles the result of a job of the backup `number`.
    pub(crate) fn on_job(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        number: i64,
        outcome: LeaderOutcome,
    ) {
        let stage = self.part.as_mut().filter(|part| part.number == number);
        match (outcome, stage.map(|part| &mut part.stage)) {
            (LeaderOutcome::Loaded(number, result), _) => {
                self.is_loading = false;
                match result {
                    Ok(manifest) => self.base = Some((number, Arc::new(manifest))),
                    Err(reason) => self.load_failure = Some(reason),
                }
            }
            (LeaderOutcome::Encoded(bytes), Some(BackupStage::Done(_, report))) => *report = Some(bytes),
            (LeaderOutcome::Uploaded(key, result), Some(BackupStage::Uploading(uploads))) => {
                uploads.on_uploaded(cx, replicas, &mut self.progress, key, result);
            }
            (LeaderOutcome::Unreadable(key, reason), Some(BackupStage::Uploading(uploads))) => {
                uploads.on_unreadable(cx, key, &reason);
            }
            (LeaderOutcome::Lost(key, reason), Some(BackupStage::Uploading(uploads))) => {
                self.progress.remove(&key);
                uploads.on_lost(cx, key, &reason);
            }
            (LeaderOutcome::Packed(keys, result), Some(BackupStage::Uploading(uploads))) => {
                uploads.on_packed(cx, replicas, &mut self.progress, keys, result);
            }
            _ => {}
        }
    }
}
