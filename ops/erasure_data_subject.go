package ops

import (
	"context"

	"github.com/countersign/countersign/ops/internal/erasure"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A DataSubjectErasure says what [EraseDataSubject] has done, or would do. See [model.DataSubjectErasure] for the fields.
type DataSubjectErasure = model.DataSubjectErasure

// DataSubjectRecords counts the records of a data subject. See [model.DataSubjectRecords] for the fields.
type DataSubjectRecords = model.DataSubjectRecords

// RecordsWithoutSubject is a result of [ListWithoutSubject]. See [model.RecordsWithoutSubject] for the fields.
type RecordsWithoutSubject = model.RecordsWithoutSubject

// EraseDataSubject erases exactly the records that carry a data subject: see [github.com/countersign/countersign.WithDataSubject]. It
// matches no names, times or payloads. Call it until the result IsComplete. It can't be taken back.
//
// It removes the subject's schedules, cancels its jobs and flows without undoing or compensating anything, and discards
// its unpublished messages of relay.Send. Then it deletes payloads, steps, answers, errors, outbox messages and dead
// letters. The subject's owners go last, with their timers, when none of its work is left that could command them. The
// ids of jobs, messages and owners stay, so that no work is repeated, and so does a call in doubt, without its data.
//
// An owner or a schedule is the subject's only if the program says so, in durable.Machine or in
// occurrence.ScheduleOptions. The others that the subject's work has created are listed in LeftAlone, and block nothing.
// Events are untouched.
//
// The erasure is not complete while a handler or a relay still works on one of the records, while an owner waits for the
// publication of one, or while one of the subject's owners has an effect that is due and not published.
// A job can erase its own subject: pass its handler's context, and it is spared. New work is not refused.
//
// What an observer enqueues or sends inherits the Subject of its event. The erasure cancels none of that work, because
// it can be the clean-up after the event. It lists it in Remains until it has ended, and then erases it. Work for which
// the observer's handler has named the subject itself is cancelled like any other. If an observer has enqueued the
// calling job, the erasure does not wait for younger jobs of that kind, which would wait for the caller in turn.
//
// The same holds for a job whose unique key names the subject of its context, and for the ticks of a schedule whose id
// does. Such a schedule stays in Remains until it is removed, or is set again with a DataSubject or the empty subject.
//
// To erase only what a dry run has shown, pass its Seen in d. If records have come or gone since, nothing is erased,
// and the error is a [*ChangedError]. A job's retry or progress is no change, but an owner's commit is.
// Records that come during the erasure are
// listed in Remains. To continue, pass the Seen of the last result. Without Seen, the erasure takes all records.
//
// Of d it needs the Operator and the Reason. A call that erases something adds one entry to the audit log, with the subject's hash and
// the counts, besides the entries of each erased owner.
// With DryRun it needs neither, and changes nothing. After an error or a crash, call it again,
// with a new Seen or none. progress is called with the number of records that it has dealt with, and can be nil.
// If it returns false, EraseDataSubject stops.
//
// For an empty subject, and for a transaction as db, the error matches [github.com/countersign/countersign.ErrMalformed]. A store that
// is not built on package engine gets a [*store.UnsupportedError], and a wrapper that hides queues a
// [*countersign.MalformedError].
func EraseDataSubject(ctx context.Context, db store.Backend, d Decision, subject string, progress func(done int) bool) (DataSubjectErasure, error) {
	if err := check(ctx, db); err != nil {
		return DataSubjectErasure{}, err
	}
	return erasure.EraseDataSubject(ctx, storeOf(db), d, subject, progress)
}

// ListWithoutSubject lists the handlers, and the kinds of jobs and outbox messages, that have records without a data subject.
// [EraseDataSubject] never touches those, so each should be shared work, or else the program has forgotten to name a subject.
//
// It reads all these records, so its time grows with the store. It needs the same store as EraseDataSubject.
func ListWithoutSubject(ctx context.Context, db store.Backend) ([]RecordsWithoutSubject, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return erasure.ListWithoutSubject(ctx, storeOf(db))
}
