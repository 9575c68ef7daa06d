package story

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// addSteps adds the steps, sleeps and calls of a job, and notes in its item what it waits for.
func (t *teller) addSteps(ctx context.Context, o occurrence.Occurrence, i *model.Item, r *relatives) error {
	for _, s := range jobstep.List(o.Receipts) {
		t.add(stepEntry(o, s))
		switch s.Kind {
		case jobstep.Result:
			r.commits = append(r.commits, s.At)
		case jobstep.Call:
			r.others = append(r.others, record.DeliverySubject(s.Record))
		}
		if s.State != jobstep.Open {
			continue
		}
		call, err := t.DB.GetEvidence(ctx, s.Record)
		if err != nil {
			return err
		}
		if record.IsInDoubt(call) {
			t.noteMissingError(s)
			if i.Wait != string(jobwait.InDoubt) { // else its note says so
				record.AddNote(i, wording.JobInDoubt)
			}
			record.AddNote(i, fmt.Sprintf("Cancelling the job does not undo its call %q. Resolve %s.", s.Name, record.DeliverySubject(s.Record)))
		}
	}
	return nil
}

func stepEntry(o occurrence.Occurrence, s jobstep.Step) model.Entry {
	e := model.Entry{At: s.At, Subject: record.JobSubject(o.ID), Stage: stageStep, What: string(s.Kind), Payload: s.Result, Error: cmp.Or(s.Reason, s.Error)}
	setStepDetail(&e, s.Name, string(s.State))
	e.Failed = s.Error != "" || slices.Contains([]jobstep.State{jobstep.NotDone, jobstep.Refused, jobstep.GivenUp}, s.State)
	switch {
	case s.Kind == jobstep.Call:
		e.Stage = stageCall
		e.Link = record.DeliverySubject(s.Record)
	case s.Kind == jobstep.Sleep && !s.Until.IsZero():
		setStepDetail(&e, s.Name, "until "+s.Until.UTC().Format(time.RFC3339))
	}
	return e
}

// setStepDetail sets the Detail of a step's entry, and its two parts.
func setStepDetail(e *model.Entry, label, detail string) {
	e.StepLabel = label
	e.StepDetail = detail
	e.Detail = label + ": " + detail
}

// addCall adds what the ledger knows about a call. Its evidence is the step's result.
func (t *teller) addCall(d record.Delivery) {
	r := d.Record
	r.Reason = d.Item.Error // that of the ledger is redacted
	s := record.DeliverySubject(r.Key)
	withKey := "with the idempotency key " + r.ProviderKey
	called := model.Entry{At: cmp.Or(r.KeySince, r.AttemptedAt), Subject: s, Stage: stageCall, What: "called", Detail: withKey}
	if r.Attempts > 1 { // the first call has created the record, and each call replaces its other times
		t.add(model.Entry{At: r.ReceivedAt, Subject: s, Stage: stageCall, What: "called", Detail: firstTime + ", " + withKey})
		called.At = cmp.Or(r.AttemptedAt, r.KeySince)
		called.Detail = "again, " + withKey
	}
	t.add(called)
	t.addAttempt(r, stageCall)
	t.add(model.Entry{At: r.EvidencedAt, Subject: s, Stage: stageReceipt, What: "evidenced", Payload: []byte(r.Evidence)})
}

// noteMissingError says so if the store does not have the error that has put a call in doubt.
func (t *teller) noteMissingError(call jobstep.Step) {
	if call.Error == "" {
		t.unknown("No error is stored for a call in doubt if its worker has died during the call, or if an earlier release has run its job.")
	}
}

// noteResultForm notes which evidence a flow's call in doubt needs. Only the flow's history knows that, and the story
// can have the call's item before or after the flow's. So [collector.addResultForms] completes the items at the end.
func (t *teller) noteResultForm(call ack.Record, form jobstep.Form) {
	if form.HasSeveralFields() {
		f := t.factsOf(record.DeliverySubject(call.Key))
		f.resultForm = form.Sample()
		f.hasLookUp = call.Terms.Effect == ack.ExternalWithKey
	}
}

// addResultForms gives the items of calls what [teller.noteResultForm] has noted.
func (c *collector) addResultForms(items []model.Item) {
	for n, i := range items {
		f := c.factsOf(i.Subject)
		items[n].ResultForm = f.resultForm
		items[n].HasLookUp = f.hasLookUp
	}
}
