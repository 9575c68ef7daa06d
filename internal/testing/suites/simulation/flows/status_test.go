package flows

import (
	"encoding/json"
	"errors"
	"slices"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
)

var progressOfFlow = flow.NewStatus[progress]()

// A progress is the status of a flow. It says where it was set.
type progress struct {
	Round int `json:"round"`
	Place int `json:"place"` // in the code of that build

	Version     int  `json:"version"`
	IsFixed     bool `json:"fixed"`
	IsSuspended bool `json:"suspended"` // the handler had seen an error that is not final
}

func (p progress) isBefore(other progress) bool {
	isSameCode := p.Version == other.Version && p.IsFixed == other.IsFixed
	return p.Round < other.Round || (p.Round == other.Round && isSameCode && p.Place < other.Place)
}

func (r *run) progress(place int) progress {
	return progress{Round: r.round.number, Place: place, Version: r.code.number, IsFixed: r.code.isFixed, IsSuspended: r.result.IsSuspended}
}

// setStatus does nothing with the zero value.
func (r *run) setStatus(p progress) {
	if p == (progress{}) {
		return
	}
	if !r.isChecker {
		r.world.locked(func() { r.books.setters[p] = append(r.books.setters[p], r.claim) })
	}
	progressOfFlow.Set(r.f, p)
}

// auditStatus checks a status that has changed.
func (w *world) auditStatus(b *flowBooks, history flowstore.History) {
	var stored progress
	if history.Status != nil {
		w.must(json.Unmarshal(history.Status.Value, &stored))
	}
	switch {
	case stored == b.status:
		return
	case stored.isBefore(b.status):
		w.fail("the status of %s has moved back from %+v to %+v", b.key, b.status, stored)
	case stored.IsSuspended:
		w.fail("%s has the status %+v from a run that was suspended", b.key, stored)
	case !slices.ContainsFunc(b.setters[stored], func(c *claim) bool { return !c.isMismatch }):
		w.fail("%s has the status %+v, which no run with matching code has set", b.key, stored)
	}
	b.status = stored
}

// checkFinalStatus checks what users read after a flow's end. last is what its handler has set last, if it has completed.
func (w *world) checkFinalStatus(b *flowBooks, last progress) {
	read, err := progressOfFlow.Read(w.ctx, w.db, b.ref())
	isUnset := b.status == progress{}
	switch {
	case isUnset && !errors.Is(err, flow.ErrNoStatus), !isUnset && (err != nil || read != b.status):
		w.fail("%s has the status %+v, and reading it gives %+v, %v", b.key, b.status, read, err)
	case read.isBefore(last):
		w.fail("%s has set the status %+v, and has ended with %+v", b.key, last, read)
	}
}
