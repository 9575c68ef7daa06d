package story

import (
	"cmp"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
)

// A span is the time that a step has taken.
type span struct{ from, to time.Time }

// spans returns a span for each step of the current round. The store has only the time of a step's last change, so a
// step begins where the previous one has ended. A sleep and a step without an outcome have no stored end: they last
// until the flow has gone on, or until now. A child begins at its own start, and runs alongside the later steps.
func (h *history) spans() []span {
	flowEnd := cmp.Or(h.job.EndedAt, h.now)
	from := cmp.Or(h.Round.BeganAt, h.job.RecordedAt)
	spans := make([]span, len(h.Steps))
	for n, s := range h.Steps {
		to := s.At
		switch {
		case s.Outcome != nil:
		case s.Child != nil:
			to = cmp.Or(h.children[s.Key()].EndedAt, flowEnd)
		case n+1 < len(h.Steps):
			next := h.Steps[n+1]
			to = cmp.Or(h.children[next.Key()].RecordedAt, next.At)
		default:
			to = flowEnd
		}
		if s.Kind == flowstore.KindSleep && s.Until.Before(to) {
			to = s.Until
		}
		if to.Before(from) {
			to = from
		}
		if started := h.children[s.Key()].RecordedAt; started.After(from) && !started.After(to) {
			from = started
		}
		spans[n] = span{from, to}
		if s.Child == nil || flowstore.IsUndo(s.Name) { // a flow waits for a child that undoes a step
			from = to
		}
	}
	return spans
}
