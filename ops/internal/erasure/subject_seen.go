package erasure

import (
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// A recordSet names the records of a data subject for the confirmation token. It has no states or attempts, so that
// a job's retry changes no token.
type recordSet map[string]bool

// token returns the confirmation token of the records, for the subject with this hash.
func (set recordSet) token(hash string) string {
	parts := append([]string{"countersign/erasure/records/v1", hash}, slices.Sorted(maps.Keys(set))...)
	return record.Mark(string(model.Erase), digest.Of(parts...))
}

// nameInToken returns the name of a record in a [recordSet]. An error goes by the name of its job, or else by that of
// its message, because each retry can add one.
func nameInToken(l inspect.Labelled) string {
	if l.Kind == inspect.LabelledJob {
		return string(l.Record)
	}
	switch l.Kind {
	case inspect.LabelledSchedule:
		return string(l.Record)
	case inspect.LabelledOwner: // a commit changes what its erasure deletes
		return fmt.Sprintf("%s %d", l.Record, l.Position)
	default:
	}
	if !isError(l.Kind) {
		return fmt.Sprintf("%s %q %d", l.Record, l.C, l.CreatedAt)
	}
	if jobs := jobsNamedIn(namesOfSubject(l.Record)); len(jobs) > 0 {
		return string(jobs[0])
	}
	return string(l.Record)
}

// nameOfRowInToken is [nameInToken] for a row of new_jobs. A row with an id keeps its name when it becomes a job.
func nameOfRowInToken(row inspect.NewJob) string {
	if id := row.JobID(); id != "" {
		return string(record.JobSubject(id))
	}
	return string(row.Subject())
}

// wholesInToken returns the records whose confirmation includes a job: the first job of its family, and its schedule.
func wholesInToken(l inspect.Labelled, roots map[countersign.Subject]countersign.Subject) []countersign.Subject {
	wholes := []countersign.Subject{roots[l.Record]}
	if id, isTick := inspect.ScheduleOfTick(l.Job.IdempotencyID); isTick {
		wholes = append(wholes, record.ScheduleSubject(l.Job.Scope, id))
	}
	return wholes
}

// admit reports whether the run may take a record, and adds it to the round's token if so. A run with a token takes
// only the records of its first round, and the children and ticks of those: see [wholesInToken].
func (r *subjectRun) admit(round *subjectRound, name string, subject countersign.Subject, wholes ...countersign.Subject) bool {
	isConfirmed := func(whole countersign.Subject) bool { return r.confirmed[string(whole)] }
	if r.confirmed != nil && !r.confirmed[name] && !slices.ContainsFunc(wholes, isConfirmed) {
		round.blocked.add(note{subject: subject, obstacle: obstacleAfterPreview})
		return false
	}
	round.names[name] = true
	return true
}

// confirm compares the first round with the token of the decision, if that has one.
func (r *subjectRun) confirm(round *subjectRound) error {
	if r.decision.Seen == "" || r.confirmed != nil {
		return nil
	}
	if round.names.token(r.outcome.Hash) != r.decision.Seen {
		return round.ChangedError(r.auditSubject())
	}
	r.confirmed = round.names
	return nil
}
