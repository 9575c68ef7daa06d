// Package rival finds the operator who has acted on a record before another one could.
package rival

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

const (
	mostExplained = 20    // records that WhoWasFirst reads
	newestActs    = 50    // it reads so many acts first, which is nearly always enough
	olderActs     = 1_000 // and then so many more
	mostEpochs    = 1_000 // of a job, that are compared with a mark

	// rivalWithin is how old a decision about the same question can be, and still count as a colleague's answer to the same incident.
	rivalWithin = 15 * time.Minute
)

// WhoWasFirst tells the second of two operators about the first. Call it when an action was not done, because its records have changed
// or ended. It returns the latest act on each of these records, and leaves out a record that a worker has changed.
//
// Each item needs its Subject, and its Seen if you have that. after is a time up to which the operator knew all acts on the records,
// such as the time of the preview. A later act is always returned. If after is zero, an act is returned if the record's state shows
// it, or if it has decided the same question in the last 15 minutes.
//
// It looks at the first 20 items, in the newest 1,050 acts of the audit log and in the records themselves.
func WhoWasFirst(ctx context.Context, db store.Backend, action model.Action, items []model.Item, after time.Time) ([]model.Act, error) {
	if len(items) == 0 {
		return nil, nil
	}
	s := record.StoreOf(db)
	s.UnknownError = func(countersign.Subject) error { return record.ErrUnknown }
	v, err := record.NewView(ctx, s)
	if err != nil {
		return nil, err
	}
	explained := record.Distinct(items)
	explained = explained[:min(len(explained), mostExplained)]
	explained, err = record.KeepShown(ctx, v, explained, func(i model.Item) countersign.Subject { return i.Subject })
	if err != nil {
		return nil, err
	}
	logged, err := readLatestActs(ctx, v, explained)
	if err != nil {
		return nil, err
	}
	var first []model.Act
	for _, seen := range explained {
		c := change{action: action, seen: seen.Seen, after: after, now: v.Now, act: logged[seen.Subject]}
		if err := readChange(ctx, v, seen.Subject, &c); err != nil && !record.IsGone(err) {
			return nil, err
		}
		if c.isByOperator() {
			first = append(first, record.ActOf(c.act))
		}
	}
	return first, nil
}

// readLatestActs returns the latest act on each item, as far as the end of the audit log has one. The log has no index of subjects.
func readLatestActs(ctx context.Context, v *record.View, items []model.Item) (map[countersign.Subject]audit.Act, error) {
	latest := map[countersign.Subject]audit.Act{}
	req := audit.ListActs{Newest: true}
	for _, req.Limit = range []int{newestActs, olderActs} {
		page, err := v.DB.ListActs(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, a := range page.Acts {
			_, hasLater := latest[a.Subject]
			if !hasLater && slices.ContainsFunc(items, func(i model.Item) bool { return i.Subject == a.Subject }) {
				latest[a.Subject] = a
			}
		}
		if page.Next == "" || len(latest) == len(items) {
			break
		}
		req.After = page.Next
	}
	return latest, nil
}

// A change is what is known about a record that is not as an operator has seen it.
type change struct {
	action     model.Action // that the operator wanted
	seen       string
	after, now time.Time

	act audit.Act // the latest one on the record; zero if none is known

	// isShown says that the record's state proves the act: no worker has moved it since, or none could have ended the state that was seen.
	isShown bool
}

// questions are the actions that answer the same question about a record.
var questions = [][]model.Action{{model.Found, model.Absent, model.GiveUp}, {model.Retry, model.Skip, model.GiveOutcome}, {model.Run}, {model.Dismiss}, {model.Replay, model.Withdraw}}

func (c *change) isByOperator() bool {
	done := model.Action(c.act.Action)
	switch {
	case c.act.Operator == "":
		return false
	case done == model.Erase:
		return true
	case !c.after.IsZero(): // two acts can have the same time
		return c.act.At.After(c.after) || (c.act.At.Equal(c.after) && c.isShown)
	}
	isRival := slices.ContainsFunc(questions, func(answers []model.Action) bool {
		return slices.Contains(answers, c.action) && slices.Contains(answers, done)
	})
	return c.isShown || (isRival && c.now.Sub(c.act.At) <= rivalWithin)
}

// noteAct takes an act that the record has itself, unless the log has a later one.
func (c *change) noteAct(s countersign.Subject, action model.Action, a occurrence.Act) {
	if a.Operator != "" && a.Operator != reserved.Application && a.At.After(c.act.At) {
		c.act = audit.Act{At: a.At, Operator: a.Operator, Action: string(action), Subject: s, Reason: a.Reason}
	}
}

// readChange adds what the record says about its change.
func readChange(ctx context.Context, v *record.View, s countersign.Subject, c *change) error {
	kind, names, err := s.Parse()
	if err != nil {
		return err
	}
	switch kind {
	case countersign.JobSubject:
		o, err := v.ReadJobHead(ctx, names[0])
		c.noteJob(o)
		return err
	case countersign.DeliverySubject:
		r, err := v.DB.GetEvidence(ctx, names[0])
		c.noteAct(s, "resolve", occurrence.Act{Operator: r.Operator, Reason: r.OperatorReason, At: r.OperatorAt})
		c.isShown = model.Action(c.act.Action) != model.Absent || !r.AttemptedAt.After(c.act.At) // the other decisions are final
		if done := model.Action(c.act.Action); done == model.Replay || done == model.Withdraw {  // a consumer can have changed it since
			c.isShown = false
		}
		return err
	case countersign.EffectSubject:
		wasParked := c.action == model.Retry || c.action == model.Skip
		c.isShown = model.Action(c.act.Action) == model.Skip || (model.Action(c.act.Action) == model.Retry && wasParked)
	case countersign.TriggerSubject:
		_, paused, err := v.ReadTrigger(ctx, record.ScopeOf(names[0], names[1]), names[2])
		c.noteAct(s, model.Pause, paused)
		c.isShown = true // no worker changes its settings
		return err
	case countersign.OwnerSubject:
		c.isShown = true // both of its acts are final
	}
	return nil
}

func (c *change) noteJob(o occurrence.Occurrence) {
	s := record.JobSubject(o.ID)
	c.noteAct(s, model.Retry, o.RetriedBy)
	// A cancellation is the job's last change but for these, also if the log has another act with the same time.
	if !slices.Contains([]model.Action{model.Undo, model.Erase, model.Dismiss}, model.Action(c.act.Action)) && o.CancelledBy.Operator != "" {
		c.act = audit.Act{}
		c.noteAct(s, model.Cancel, o.CancelledBy)
	}
	done := model.Action(c.act.Action)
	isUntouched := o.State == occurrence.Waiting && !o.DueAt.After(c.act.At)
	isUndoNews := done == model.Undo && (c.after.IsZero() || c.action == model.Undo) // else the operator knew of it, and a worker has ended the flow
	c.isShown = done == model.Cancel || done == model.Dismiss || isUndoNews || isUntouched || (done == model.Retry && c.wasQuarantined(o))
}

// wasQuarantined reports whether the operator has seen a job in quarantine, which only an operator can end.
func (c *change) wasQuarantined(o occurrence.Occurrence) bool {
	if c.seen == "" {
		return c.action == model.Retry && !jobstep.IsFlow(o.Trigger)
	}
	for epoch := o.Epoch - min(o.Epoch, mostEpochs); epoch <= o.Epoch; epoch++ {
		if c.seen == record.Mark(string(occurrence.Quarantined), strconv.FormatUint(epoch, 10)) {
			return true
		}
	}
	return false
}
