package ops

import (
	"context"
	"encoding/json"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

// facts are what a verdict must know about a record, and what its item does not say.
type facts struct {
	isErased    bool
	isReplaced  bool // by a later job with its unique key
	isCalledOff bool // it was recorded for a later time, and cancelled before that, as a reminder is
	isAwaited   bool // it is a child, and its parent has gone on after a wait
	httpStatus  int  // of the stored response, if it is a request of package idempotency
	isFull      bool // it is a job kind, and as many jobs are running as its concurrency allows

	isAborted bool   // it is a flow that was ended without undoing
	undoneFor string // why an unfinished flow is being undone, as in "has failed"; else empty

	ahead  Item                // the job that holds its order key
	blocks countersign.Subject // the job or the outbox message that waits for this record only because their order is kept
}

// factsOf returns the facts that a look has collected, for reading and for writing.
func (l *look) factsOf(s countersign.Subject) *facts {
	if l.facts == nil {
		l.facts = map[countersign.Subject]*facts{}
	}
	if l.facts[s] == nil {
		l.facts[s] = &facts{}
	}
	return l.facts[s]
}

// noteUndoing notes what the history of a flow says about undoing it.
func (l *look) noteUndoing(h *history) {
	f := l.factsOf(jobSubject(h.job.ID))
	switch {
	case hasEnded(h.job):
		f.isAborted = h.isAborted()
	case h.IsIrreversible:
	case h.Cancel != nil:
		f.undoneFor = "was cancelled"
	case h.Undoing != nil:
		f.undoneFor = "has failed"
	}
}

// noteErasure tells an erased job from a pruned one, if the store can. o must have been read with its payload.
func (l *look) noteErasure(ctx context.Context, o occurrence.Occurrence) error {
	reader, canTell := l.reader.(inspect.ErasureReader)
	if !canTell || !hasEnded(o) || len(o.Payload) > 0 {
		return nil
	}
	found, err := reader.ReadErasable(ctx, []occurrence.ReadOccurrence{{Scope: o.Scope, ID: o.ID}})
	l.factsOf(jobSubject(o.ID)).isErased = len(found) == 1 && found[0].IsErased
	return err
}

// httpStatusOf returns the status of a response that package idempotency has stored, and 0 for any other answer.
func httpStatusOf(a once.Answered) int {
	var response struct {
		Run    string `json:"run"`
		Status int    `json:"status"`
	}
	if !inspect.IsRoute(a.Handler) || json.Unmarshal(a.Answer, &response) != nil || response.Run == "" {
		return 0
	}
	return response.Status
}
