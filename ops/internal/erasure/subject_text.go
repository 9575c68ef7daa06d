package erasure

import (
	"fmt"

	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

const (
	obstacleOfOwner = "It is not published yet, and its owner waits for that. Wait until a relay has sent it, let the owner cancel it, or erase the owner."

	obstacleEarlierEraser = "It is running, and has the kind of the job that has asked for this erasure, so it may be erasing the subject too. Wait until it has ended."

	obstacleObservedJob = "An observer has enqueued it for an event of this subject. It may be the clean-up, so the erasure does not cancel it. " +
		"Wait until it has ended, or cancel it."
	obstacleObservedMessage = "An observer has sent it for an event of this subject. It may be the clean-up, so the erasure does not discard it. " +
		"Wait until a relay has published it. If it is parked, retry or skip it."

	obstacleAfterPreview = "It has come after the preview, so the erasure has not touched it. Look at a new preview."

	whyLaterEraser = "An observer has enqueued it, and it has the kind of the job that has asked for this erasure, so it may be erasing the subject too. " +
		"Erase the subject again once it has ended."

	whyCallerOfSubject = "It is the job that has asked for this erasure. Erase the subject again once it has ended, or let retention delete it."
)

func keptOfSubject() []string {
	return []string{
		"The ids of jobs and messages stay, with their states and times, so that no work is repeated. So do the names of steps, and the evidence of deliveries. " +
			"The id of an HTTP request has its Caller.",
		"Schedules stay with their payloads, and go on enqueuing jobs. Remove those of the person with Unschedule, or with countersign erase schedule/….",
		"Events are untouched. To erase encrypted events, destroy the person's key with DestroySubjectKey.",
		"Owners and their projections are untouched. Erase an owner with EraseOwner, or with countersign erase owner/ID.",
		"Records without a data subject are untouched. ops.ListWithoutSubject and countersign erase -without-subject say which handlers and kinds have some.",
		"The audit log keeps its entries, and gets one with the subject's hash and the counts.",
		"Your own tables, other systems, logs and backups are not touched.",
	}
}

func (r *subjectRun) warnings() (all []string) {
	found := r.outcome.Erased
	if found == (model.DataSubjectRecords{}) && len(r.round.blocked) == 0 && r.outcome.Caller == "" && !r.outcome.IsStopped {
		all = append(all, "No record has this data subject. If you have expected some, check its spelling and its tenant, and that your program names it.")
	}
	if found.UnfinishedJobs > 0 {
		all = append(all, fmt.Sprintf("The erasure ends %s for good. Flows undo nothing: what they have charged or reserved stays so.",
			wording.Plural(found.UnfinishedJobs, "unfinished job")))
	}
	if found.UnsentMessages > 0 {
		all = append(all, fmt.Sprintf("The erasure discards %s.", wording.Plural(found.UnsentMessages, "unpublished outbox message")))
	}
	if found.DeadLetters+found.Errors > 0 {
		all = append(all, "Messages of this subject have failed. If a broker still delivers one, it is stored again: erase once more after it was handled or rejected.")
	}
	return all
}

// describeCounts is for the audit log.
func describeCounts(n model.DataSubjectRecords) string {
	return fmt.Sprintf("erased %s, %s, %s, %s and %s; ended %s",
		wording.Plural(n.Answers, "answer"), wording.Plural(n.Jobs, "job"), wording.Plural(n.OutboxMessages, "outbox message"),
		wording.Plural(n.DeadLetters, "dead letter"), wording.Plural(n.Errors, "error"), wording.Plural(n.UnfinishedJobs, "unfinished job"))
}
