package erasure

import (
	"cmp"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
)

// A shared job has a unique key, or comes from a projection. It holds the payload of the person and the tenant who have
// asked for it, but others can need it too, so no erasure cancels it. Without a limit on the wait, a yearly report, a
// poller or a quarantined job would block an erasure until an operator cancels the work of others.

// maxWait is how far ahead an erasure waits for a job that it could also leave alone or cancel.
const maxWait = 7 * 24 * time.Hour

// takesShared reports whether an erasure erases a shared job, after waiting for its end if necessary. It takes no flow,
// because that can have the signals of others, and a result that they read.
func takesShared(job inspect.LinkedJob, now time.Time) bool {
	limit := job.RecordedAt.Add(maxWait)
	return !jobstep.IsFlow(job.Trigger) && (job.HasEnded || now.Before(limit) && job.DueAt.Before(limit))
}

// takesSharedRow is [takesShared] for a row of new_jobs.
func takesSharedRow(row inspect.NewJob, now time.Time) bool {
	return takesShared(inspect.LinkedJob{Trigger: row.Kind, RecordedAt: cmp.Or(row.InsertedAt, now), DueAt: row.DueAt}, now)
}

// hasOwnAsker reports whether the asker in a job's label has asked for that job, or for the job that it is a part of. A
// worker of release 0.15 also gives the label of a shared job to the other jobs that its handler enqueues.
func hasOwnAsker(job inspect.LinkedJob) bool {
	isPart := jobstep.IsCleanUp(job.Trigger) || wholeOf(job.Scope, job.Trigger, job.IdempotencyID) != ""
	return job.UniqueKey != "" || isPart || !strings.HasPrefix(string(job.Cause), countersign.JobSubject+"/")
}

// whyShared says why an erasure does not take a shared job.
func whyShared(trigger string) string {
	if jobstep.IsFlow(trigger) {
		return whySharedFlow
	}
	return whySharedJob
}

const (
	obstacleSharedJob = "It has a unique key or comes from a projection. Others may share it, so the erasure does not cancel it. " +
		"Wait until it has ended, which holds up the erasure for a week at most. If nobody else needs it, you can cancel it."

	whySharedJob = "It has a unique key or comes from a projection, so others may share it. It is over a week old, or is not due within its first week, " +
		"so it keeps its data and can still run. If nobody else needs it, erase it by its name."
	whySharedFlow = "It is a flow that has a unique key or comes from a projection, so others may share it. " +
		"It keeps its data, and goes on unless it has ended. If nobody else needs it, erase it by its name."
)
