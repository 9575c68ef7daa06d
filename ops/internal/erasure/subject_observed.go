package erasure

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
)

// observedWork is the work that has inherited a data subject from an event, a unique key or a schedule's id. An erasure
// cancels none of it, because it can be a clean-up, such as the end of a subscription, or serve others too. It erases
// each record once that has ended.
type observedWork struct {
	has    map[inspect.LabelledKey]bool
	isOpen map[inspect.LabelledKey]bool // the jobs and outbox messages that have not ended

	roots        map[countersign.Subject]countersign.Subject // see [rootsOf]
	openFamilies map[countersign.Subject]bool                // by their roots
}

// newObservedWork looks at the inherited records. Spared jobs aren't open, or they would wait for themselves.
func newObservedWork(inherited []inspect.Labelled, roots map[countersign.Subject]countersign.Subject, spared map[countersign.Subject]bool, now time.Time) observedWork {
	w := observedWork{
		has: map[inspect.LabelledKey]bool{}, isOpen: map[inspect.LabelledKey]bool{},
		roots: roots, openFamilies: map[countersign.Subject]bool{},
	}
	for _, l := range inherited {
		if l.Record == "" || spared[l.Record] {
			continue
		}
		w.has[l.LabelledKey] = true
		w.isOpen[l.LabelledKey] = l.Message.IsPending
		if l.Kind == inspect.LabelledJob && (!l.Job.HasEnded || l.Job.LeaseUntil.After(now)) {
			w.isOpen[l.LabelledKey] = true
			w.openFamilies[roots[l.Record]] = true
		}
	}
	return w
}

// isNeeded reports whether an open job may still read a record. A flow needs its children, and the erasure of a flow
// would cancel them. Nothing says which job needs an answer or an error, so those wait for all jobs.
func (w observedWork) isNeeded(l inspect.Labelled) bool {
	switch {
	case !w.has[l.LabelledKey] || l.Kind == inspect.LabelledMessage:
		return false
	case l.Kind == inspect.LabelledJob:
		return w.openFamilies[w.roots[l.Record]]
	}
	return len(w.openFamilies) > 0
}

// spareLaterErasers adds to spared the inherited unfinished jobs that have the caller's kind and are younger, with
// their families. After a repeated event, two such jobs would wait for each other. This way the older one finishes,
// and the younger one then erases it.
func (r *subjectRun) spareLaterErasers(inherited []inspect.Labelled, roots map[countersign.Subject]countersign.Subject, spared map[countersign.Subject]bool) {
	later := map[countersign.Subject]bool{}
	isCallerInherited := false
	for _, l := range inherited {
		if l.Kind != inspect.LabelledJob || l.Job.Scope != r.caller.Scope || l.Job.Trigger != r.caller.Trigger || l.Record == "" {
			continue
		}
		isCallerInherited = isCallerInherited || l.Job.Number == r.caller.Number
		if l.Job.Number > r.caller.Number && !l.Job.HasEnded {
			later[roots[l.Record]] = true
		}
	}
	for _, l := range inherited {
		if isCallerInherited && later[roots[l.Record]] {
			spared[l.Record] = true
			r.leftAlone.add(note{subject: l.Record, why: whyLaterEraser})
		}
	}
}
