package inspect

import (
	"cmp"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// An OldStep is the Step that a flow would try next, if it was first sent so long ago that the other system may have forgotten its key.
type OldStep struct {
	Name   string // for an undo, that of its step
	Round  int
	IsUndo bool
	SentAt time.Time
}

// MayHaveOldStep reports whether a job is a flow that has run, and is old enough to have an [OldStep].
func MayHaveOldStep(o occurrence.Occurrence, now time.Time) bool {
	return jobstep.IsFlow(o.Trigger) && o.Epoch > 0 && now.Sub(o.RecordedAt) > flowstore.KeyLifetime
}

// FindOldStep looks at the receipts of an unfinished flow. It needs only its head, its round and the steps of that.
func FindOldStep(receipts []receipt.Receipt, now time.Time) (_ OldStep, found bool) {
	h, _ := flowstore.Decode(receipts) // a flow with a damaged history tries nothing
	last := 0
	undoes := map[string]string{}
	for _, s := range h.Steps {
		last = max(last, s.Position)
		undoes[flowstore.UndoName(s.Name)] = s.Name
	}
	for _, s := range h.Steps {
		if s.MayKeyBeForgotten(now) && !IsLeftBehind(h.Head, s, last) {
			return OldStep{Name: cmp.Or(undoes[s.Name], s.Name), Round: s.Round, IsUndo: flowstore.IsUndo(s.Name), SentAt: s.FirstSentAt()}, true
		}
	}
	return OldStep{}, false
}

// IsLeftBehind reports whether a flow no longer needs the outcome of an open step: its code has passed over the step, or it is being
// undone. last is the position of its last step.
func IsLeftBehind(h flowstore.Head, s flowstore.Step, last int) bool {
	return s.Position > 0 && s.Child == nil && (s.Position < last || h.Undoing != nil)
}
