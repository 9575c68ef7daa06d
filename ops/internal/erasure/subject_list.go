package erasure

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// A subjectRound has the records of a data subject, by what can be done with them now.
type subjectRound struct {
	*record.View

	newJobs    []string // the keys of pending rows
	unfinished map[countersign.Scope][]inspect.JobRef
	pending    []inspect.Labelled // outbox messages
	free       []inspect.Labelled // nobody works on these; the jobs are in the order of their numbers
	blocked    notes

	all []inspect.Labelled // except those that are gone, or that the calling job needs
}

// viewOfLabels refuses a store in which an erasure could miss records of a subject.
func viewOfLabels(ctx context.Context, s record.Store) (*record.View, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return nil, err
	}
	return v, checkWholeStore(ctx, v, "a data subject")
}

// list begins a round. It reads the rows of new_jobs before the labels, because each can become a job at any time.
func (r *subjectRun) list(ctx context.Context) (*subjectRound, error) {
	v, err := viewOfLabels(ctx, r.store)
	if err != nil {
		return nil, err
	}
	if _, canErase := v.DB.(occurrence.Eraser); !canErase { // a wrapper that hides erasures does not want them
		return nil, record.Unsupported(v.DB, "EraseOccurrence")
	}
	round := &subjectRound{View: v, unfinished: map[countersign.Scope][]inspect.JobRef{}}
	_, err = inspect.VisitNewJobs(ctx, v.Port, math.MaxInt, func(row inspect.NewJob) {
		if row.Label.Subject == r.outcome.Hash && !row.IsRefused { // a dead letter has a label
			round.newJobs = append(round.newJobs, row.Key)
		}
	})
	if err != nil {
		return nil, err
	}
	labelled, err := v.Port.ListLabelled(ctx, datasubject.Label{Subject: r.outcome.Hash})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(labelled, func(a, b inspect.Labelled) int { return cmp.Compare(rankOf(a), rankOf(b)) })
	spared := r.spareCaller(ctx, labelled, v.Now)
	for _, l := range labelled {
		refusal, isRefused := r.refused[l.LabelledKey]
		switch {
		case spared[l.Record]:
		case isEarlierEraser(l, r.caller, v.Now):
			round.blocked.add(note{subject: l.Record, obstacle: obstacleEarlierEraser})
		case isRefused:
			round.blocked.add(refusal)
		default:
			round.add(l)
		}
	}
	return round, nil
}

// rankOf orders the records, which are erased from the last to the first. A letter would take its errors along uncounted.
func rankOf(l inspect.Labelled) uint64 {
	if l.Kind == inspect.LabelledLetter {
		return 0
	}
	return l.Job.Number + 1
}

// isEarlierEraser reports whether a job runs beside the calling one, has its kind, and is older. After a double click, two such jobs
// would cancel each other, and none would be left to finish the erasure.
func isEarlierEraser(l inspect.Labelled, caller inspect.LinkedJob, now time.Time) bool {
	isRunning := !l.Job.HasEnded && l.Job.LeaseUntil.After(now)
	return isRunning && l.Job.Scope == caller.Scope && l.Job.Trigger == caller.Trigger && l.Job.Number < caller.Number
}

func (round *subjectRound) add(l inspect.Labelled) {
	if l.Record == "" { // only its label is left
		round.free = append(round.free, l)
		return
	}
	round.all = append(round.all, l)
	if l.Kind == inspect.LabelledJob && !l.Job.HasEnded {
		round.unfinished[l.Job.Scope] = append(round.unfinished[l.Job.Scope], inspect.JobRef{ID: l.Job.ID(), Number: l.Job.Number})
	}
	switch {
	case l.Job.LeaseUntil.After(round.Now):
		round.blocked.add(note{subject: l.Record, obstacle: obstacleHandler})
	case l.Message.IsPending && !reserved.IsOwner(l.Message.Owner):
		round.blocked.add(note{subject: l.Record, obstacle: obstacleOfOwner})
	case l.Message.IsPending:
		round.pending = append(round.pending, l)
	default:
		round.free = append(round.free, l)
	}
}

// spareCaller returns the running job that has asked for the erasure, and the jobs that are only erased together with it.
func (r *subjectRun) spareCaller(ctx context.Context, labelled []inspect.Labelled, now time.Time) map[countersign.Subject]bool {
	callers := callersOf(ctx)
	at := slices.IndexFunc(labelled, func(l inspect.Labelled) bool {
		return slices.Contains(callers, l.Record) && l.Job.LeaseUntil.After(now)
	})
	if at < 0 {
		return nil
	}
	caller := labelled[at].Record
	r.caller = labelled[at].Job
	r.outcome.Caller = caller
	r.leftAlone.add(note{subject: caller, why: whyCallerOfSubject})

	roots := map[countersign.Subject]countersign.Subject{} // a flow comes before its children, and a job before its compensation
	for _, l := range labelled {
		if l.Kind == inspect.LabelledJob && l.Record != "" {
			roots[l.Record] = cmp.Or(roots[wholeOf(l.Job.Scope, l.Job.Trigger, l.Job.IdempotencyID)], l.Record)
		}
	}
	spared := map[countersign.Subject]bool{}
	for _, l := range labelled {
		if roots[l.Record] == roots[caller] {
			spared[l.Record] = true
			r.leftAlone.add(note{subject: l.Record, why: fmt.Sprintf(whyOfCaller, caller)})
		}
	}
	return spared
}

// count is for a dry run.
func (round *subjectRound) count() model.DataSubjectRecords {
	found := model.DataSubjectRecords{Jobs: len(round.newJobs), UnfinishedJobs: len(round.newJobs), UnsentMessages: len(round.pending)}
	for _, jobs := range round.unfinished {
		found.UnfinishedJobs += len(jobs)
	}
	for _, l := range round.all {
		countRecord(&found, l.Kind)
	}
	return found
}

func countRecord(counts *model.DataSubjectRecords, kind inspect.LabelledKind) {
	switch kind {
	case inspect.LabelledJob:
		counts.Jobs++
	case inspect.LabelledAnswer:
		counts.Answers++
	case inspect.LabelledMessage:
		counts.OutboxMessages++
	case inspect.LabelledLetter:
		counts.DeadLetters++
	default:
		counts.Errors++
	}
}

var namesOfRecords = map[inspect.LabelledKind]string{
	inspect.LabelledAnswer: "answers", inspect.LabelledLetter: "dead letters", inspect.LabelledJob: "jobs", inspect.LabelledMessage: "outbox messages",
}

// ListWithoutSubject counts the records that no erasure of a subject finds: see ops.ListWithoutSubject.
func ListWithoutSubject(ctx context.Context, s record.Store) ([]model.RecordsWithoutSubject, error) {
	v, err := viewOfLabels(ctx, s)
	if err != nil {
		return nil, err
	}
	counts, err := v.Port.CountUnlabelled(ctx)
	if err != nil {
		return nil, err
	}
	_, err = inspect.VisitNewJobs(ctx, v.Port, math.MaxInt, func(row inspect.NewJob) {
		if row.Label.Subject == "" && !row.IsRefused { // that is a dead letter
			counts[inspect.Unlabelled{Kind: inspect.LabelledJob, Name: row.Kind}]++
		}
	})
	if err != nil {
		return nil, err
	}
	all := []model.RecordsWithoutSubject{}
	for group, count := range counts {
		all = append(all, model.RecordsWithoutSubject{Records: namesOfRecords[group.Kind], Name: group.Name, Count: count})
	}
	slices.SortFunc(all, func(a, b model.RecordsWithoutSubject) int {
		return cmp.Or(cmp.Compare(a.Records, b.Records), cmp.Compare(a.Name, b.Name))
	})
	return all, nil
}
