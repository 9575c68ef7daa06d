package erasure

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
)

// subjectForms are the hashes under which records carry one data subject.
type subjectForms struct {
	own           string
	inherited     string // from an event, a unique key or a schedule's id
	owed          string // see undos.go
	owedInherited string // by a flow that has only inherited the subject
	askers        [2]string
}

func formsOf(hash string) subjectForms {
	own, inherited := datasubject.Label{Subject: hash}, datasubject.Label{Subject: datasubject.HashInherited(hash)}
	return subjectForms{
		own: own.Subject, inherited: inherited.Subject, owed: own.AsOwed().Subject, owedInherited: inherited.AsOwed().Subject,
		askers: [2]string{own.AsAsker().Subject, inherited.AsAsker().Subject},
	}
}

// passedOn returns the forms that a handler's context can have.
func (f subjectForms) passedOn() []string {
	return []string{f.own, f.inherited, f.owed, f.owedInherited}
}

func (f subjectForms) all() []string { return append(f.passedOn(), f.askers[:]...) }

// listForms returns the records that carry the subject in any form, in the order of [compareForErasure].
func listForms(ctx context.Context, v *record.View, forms subjectForms) (all []inspect.Labelled, err error) {
	for _, hash := range forms.all() {
		some, err := v.Port.ListLabelled(ctx, datasubject.Label{Subject: hash})
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(some, hasForeignAsker)...)
	}
	slices.SortStableFunc(all, compareForErasure)
	return all, nil
}

// hasForeignAsker reports whether a record has an asker who has not asked for it: see [hasOwnAsker].
func hasForeignAsker(l inspect.Labelled) bool {
	switch {
	case l.Record == "" || !datasubject.IsAsker(l.Subject):
		return false
	case l.Kind == inspect.LabelledJob:
		return !hasOwnAsker(l.Job)
	}
	return !inspect.IsNewJob(l.Record) // the dead letter of a row that has asked for a job
}

// leaveShared lists the shared jobs that the erasure does not take, and returns the other records. A flow stands for
// its children. A shared flow is awaited while it is being undone, because its undos can need the person's owners.
func (r *subjectRun) leaveShared(
	labelled []inspect.Labelled, roots map[countersign.Subject]countersign.Subject, isUndoing map[countersign.Subject]bool, now time.Time,
) []inspect.Labelled {
	isListed := map[countersign.Subject]bool{} // by the roots of families
	return slices.DeleteFunc(labelled, func(l inspect.Labelled) bool {
		if l.Kind != inspect.LabelledJob || l.Record == "" || !datasubject.IsAsker(l.Subject) || takesShared(l.Job, now) {
			return false
		}
		if isUndoing[l.Record] {
			return l.Job.HasEnded
		}
		if !l.Job.IsPruned && !isListed[roots[l.Record]] {
			isListed[roots[l.Record]] = true
			r.leftAlone.add(note{subject: l.Record, why: whyShared(l.Job.Trigger)})
		}
		return true
	})
}

// selectAwaited returns the records of the work that the erasure does not cancel: see [awaitedWork].
func (f subjectForms) selectAwaited(
	labelled []inspect.Labelled, roots map[countersign.Subject]countersign.Subject, isUndoing map[countersign.Subject]bool, now time.Time,
) []inspect.Labelled {
	isDueSoon := map[countersign.Subject]bool{} // by the roots of families, because a flow that waits for its child is not due
	for _, l := range labelled {
		if l.Subject == f.owed && l.Kind == inspect.LabelledJob && l.Record != "" && !l.Job.HasEnded && !isDistant(l.Job.DueAt, now) {
			isDueSoon[roots[l.Record]] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(labelled), func(l inspect.Labelled) bool {
		switch {
		case isUndoing[l.Record] && l.Kind == inspect.LabelledJob:
			return false
		case l.Subject != f.owed:
			return l.Subject == f.own
		case l.Kind == inspect.LabelledJob:
			return !isDueSoon[roots[l.Record]]
		}
		return l.Message.IsPending && isDistant(l.Message.NotBefore, now)
	})
}

// awaitedWork is the work that an erasure does not cancel. It erases each record once that has ended.
//
//   - Work that has inherited the data subject from an event, a unique key or a schedule's id. It can be a clean-up,
//     such as the end of a subscription, or serve others too.
//   - Shared jobs: see shared.go.
//   - Work that is owed to the person: see undos.go.
type awaitedWork struct {
	has    map[inspect.LabelledKey]bool
	isOpen map[inspect.LabelledKey]bool // the jobs and outbox messages that have not ended

	roots        map[countersign.Subject]countersign.Subject // see [rootsOf]
	openFamilies map[countersign.Subject]bool                // by their roots
}

// newAwaitedWork looks at the awaited records. Spared jobs aren't open, or they would wait for themselves.
func newAwaitedWork(awaited []inspect.Labelled, roots map[countersign.Subject]countersign.Subject, spared map[countersign.Subject]bool, now time.Time) awaitedWork {
	w := awaitedWork{
		has: map[inspect.LabelledKey]bool{}, isOpen: map[inspect.LabelledKey]bool{},
		roots: roots, openFamilies: map[countersign.Subject]bool{},
	}
	for _, l := range awaited {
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
func (w awaitedWork) isNeeded(l inspect.Labelled) bool {
	if l.Kind == inspect.LabelledJob {
		return l.Job.HasEnded && w.openFamilies[w.roots[l.Record]]
	}
	return w.has[l.LabelledKey] && l.Kind != inspect.LabelledMessage && len(w.openFamilies) > 0
}

// obstacleOfAwaited says what to do about an open job or outbox message of the [awaitedWork].
func obstacleOfAwaited(l inspect.Labelled, isUndoing bool, now time.Time) string {
	switch isJob := l.Kind == inspect.LabelledJob; {
	case isJob && l.Job.HasEnded:
		return obstacleStopping
	case isJob && isUndoing:
		return obstacleUndoing
	case isJob:
		return obstacleOfAwaitedJob(l.Subject, l.Job)
	case !reserved.IsOwner(l.Message.Owner):
		return obstacleOfEffect(l, now)
	case datasubject.IsOwed(l.Subject):
		return obstacleOwedMessage
	}
	return obstacleInheritedMessage
}

// obstacleOfAwaitedJob says what to do about an open job whose label has this form of the subject.
func obstacleOfAwaitedJob(form string, job inspect.LinkedJob) string {
	const ifQuarantined = " If it is quarantined, retry or cancel it."
	switch _, isTick := inspect.ScheduleOfTick(job.IdempotencyID); {
	case datasubject.IsAsker(form):
		return obstacleSharedJob
	case datasubject.IsOwed(form):
		return obstacleOwedJob
	case isTick:
		return obstacleTick + ifQuarantined
	case job.UniqueKey != "":
		return obstacleKeyedJob + ifQuarantined
	}
	return obstacleInheritedJob + ifQuarantined
}
