package story

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/projection"
)

// tell adds a record to the story, and says where to look for what belongs to it.
func (t *teller) tell(ctx context.Context, s countersign.Subject) (relatives, error) {
	kind, names, err := s.Parse()
	if err != nil {
		return relatives{}, err
	}
	if err := t.RequireShown(ctx, s); err != nil {
		return relatives{}, err
	}
	switch kind {
	case countersign.MessageSubject:
		return t.tellMessage(ctx, names[0], names[1])
	case countersign.JobSubject:
		return t.tellJob(ctx, names[0])
	case countersign.EffectSubject:
		return t.tellEffect(ctx, names[0], names[1])
	case countersign.OwnerSubject:
		return relatives{}, t.tellOwner(ctx, names[0])
	case countersign.DeliverySubject:
		return t.tellDelivery(ctx, names[0])
	case countersign.PartitionSubject:
		return relatives{}, t.tellPartition(ctx, record.ObserverOf(names), names[4])
	case countersign.ScheduleSubject:
		return t.tellSchedule(ctx, record.ScopeOf(names[0], names[1]), names[2])
	}
	return relatives{}, t.tellTrigger(ctx, record.ScopeOf(names[0], names[1]), names[2])
}

func (t *teller) tellTrigger(ctx context.Context, scope countersign.Scope, name string) error {
	status, found, err := t.FindTriggerStatus(ctx, scope, name)
	if err != nil {
		return err
	}
	if !found { // it is unknown, or has neither jobs nor settings
		i, _, err := t.ReadTrigger(ctx, scope, name)
		if err == nil {
			t.item(i)
		}
		return err
	}
	i := record.TriggerItem(scope, status)
	t.item(i)
	t.noteAct(i.Subject, model.Pause, status.Settings.Paused)
	_, running := backlog.CountJobs(status)
	t.factsOf(i.Subject).isFull = running > 0 && running >= status.Settings.LiveLeases
	return nil
}

func (t *teller) tellMessage(ctx context.Context, handler, id string) (relatives, error) {
	a, err := t.DB.ReadAnswer(ctx, handler, id)
	if err != nil {
		return relatives{}, err
	}
	if a == nil {
		return t.tellUnanswered(ctx, handler, id)
	}
	job, err := t.FindJob(ctx, id)
	if err != nil {
		return relatives{}, err
	}
	i := record.MessageItem(*a)
	if job != nil { // a worker has handled it with once.Do
		i.Cause = record.JobSubject(id)
	}
	t.item(i)
	t.addAnswer(*a, i)
	if a.Refused { // and its transaction was rolled back
		return relatives{cause: i.Cause}, nil
	}
	t.unknown("Jobs are only found if they were recorded in the last minute before their message was answered.")
	key, _ := inspect.CutCaller(id)
	return relatives{cause: i.Cause, from: a.At.Add(-record.RecordedWithin), until: a.At, id: key}, nil
}

// addAnswer adds the entries of a message that was answered or refused.
func (t *teller) addAnswer(a once.Answered, i model.Item) {
	s := i.Subject
	status, body := httpResponseOf(a)
	t.factsOf(s).httpStatus = status
	isErasedRequest := i.State == record.StateErased && inspect.IsRoute(a.Handler)
	if t.isForDisplay && (status != 0 || isErasedRequest) {
		e := model.Entry{At: a.At, Subject: s, Stage: stageRequest, What: "answered", Payload: body}
		if status != 0 {
			e.Detail = strings.TrimSpace(fmt.Sprintf("HTTP %d %s", status, http.StatusText(status)))
			e.Failed = status >= http.StatusBadRequest
		}
		t.add(e)
		return
	}
	t.add(model.Entry{At: a.PublishedAt, Subject: s, Stage: stageRequest, What: "published"})
	if a.Refused {
		t.add(model.Entry{At: a.At, Subject: s, Stage: stageCommit, What: "refused", Error: i.Error, Failed: true})
		return
	}
	t.add(model.Entry{At: a.At, Subject: s, Stage: stageCommit, What: "answered", Payload: a.Answer})
	if t.payloads && len(body) > 0 { // the answer has it in base64
		t.add(model.Entry{At: a.At, Subject: s, Stage: stageCommit, What: "response body", Payload: body})
	}
}

func withTrace(text, trace string) string {
	if trace != "" {
		text += ", trace " + trace
	}
	return strings.TrimPrefix(text, ", ")
}

func (t *teller) tellDelivery(ctx context.Context, key string) (relatives, error) {
	d, err := t.ReadDelivery(ctx, key)
	if err != nil {
		return relatives{}, err
	}
	if d.NewJob.Key != "" {
		return t.tellNewJob(ctx, d)
	}
	if _, _, isCall := jobstep.ParseCallKey(key); isCall {
		t.item(d.Item)
		t.addCall(d)
		return relatives{cause: d.Item.Cause}, nil
	}
	if err := t.addJobOfDelivery(ctx, key, &d); err != nil {
		return relatives{}, err
	}
	t.item(d.Item)
	s := d.Item.Subject
	t.addRefusals(d.Refused)
	r := d.Record
	t.add(model.Entry{At: r.ReceivedAt, Subject: s, Stage: stageRequest, What: "received", Detail: fmt.Sprintf("%s since then, last as %s", wording.Plural(r.Deliveries, "time"), r.Delivery)})
	t.add(model.Entry{At: r.KeySince, Subject: s, Stage: stageCall, What: "called", Detail: "with the idempotency key " + r.ProviderKey})
	if hasEarlierAttempt(r) {
		t.add(model.Entry{
			At: r.ReceivedAt, Subject: s, Stage: stageEffect, What: "attempted", Detail: firstTime + ", at this time or later", Failed: true,
		})
	}
	t.addAttempt(r, stageEffect)
	if err := t.addLetters(ctx, d.Letters); err != nil {
		return relatives{}, err
	}
	t.addHandled(d.Item)
	t.addEvidence(r)
	related := relatives{cause: d.Item.Cause, from: r.ReceivedAt, until: r.EvidencedAt, id: record.JobOf(key)}
	if r.Key == "" {
		related.others = handledMessages(d.Letters)
	}
	if r.AcknowledgedAt.After(related.until) { // the local transaction comes after the evidence
		related.until = r.AcknowledgedAt
	}
	return related, nil
}

// hasEarlierAttempt reports whether a gate has made an attempt before its latest one. A replay or a retry resets the
// number of attempts, but not that of denials.
func hasEarlierAttempt(r ack.Record) bool {
	return r.Attempts > 1 || r.Denials > 1 || r.Denials == 1 && !r.Denied && r.Attempts > 0
}

// addAttempt adds the latest attempt of a delivery, and its latest reservation. A later delivery reserves it again, also if it makes no
// attempt.
func (t *teller) addAttempt(r ack.Record, stage string) {
	reserved := model.Entry{At: r.ReservedAt, Subject: record.DeliverySubject(r.Key), Stage: stage, What: "reserved", By: r.Owner}
	attempt := fmt.Sprintf("attempt %d, %s", r.Attempts, r.Attempt)
	if r.AttemptedAt.IsZero() { // release 1c69713 does not store that time
		reserved.Detail = attempt
	}
	t.add(reserved)
	attempted := model.Entry{At: r.AttemptedAt, Subject: reserved.Subject, Stage: stage, What: "attempted", Detail: attempt}
	if r.EvidencedAt.IsZero() {
		attempted.Error = r.Reason
		attempted.Failed = r.Reason != ""
	}
	t.add(attempted)
}

// addJobOfDelivery sets the cause of a delivery whose message is a job: see ack.Jobs.
func (t *teller) addJobOfDelivery(ctx context.Context, key string, d *record.Delivery) error {
	place, err := t.FindJob(ctx, record.JobOf(key))
	if err != nil || place == nil {
		return err
	}
	d.Item.Cause = record.JobSubject(place.ID)
	jobs, err := t.Reader.FindJobsAt(ctx, []occurrence.ReadOccurrence{*place})
	for _, o := range jobs {
		if record.HasEnded(o) && (len(d.Item.Actions) > 0 || d.Record.State == ack.EffectConfirmed) {
			record.AddNote(&d.Item, fmt.Sprintf("Its job is %s, so the message never comes again: do the rest by hand.", o.State))
		}
	}
	return err
}

func (t *teller) tellPartition(ctx context.Context, key eventlog.ObserverKey, source string) error {
	i, p, err := t.ReadPartition(ctx, key, source)
	if err != nil {
		return err
	}
	if p == nil {
		t.item(i)
		return nil
	}
	i.Title = fmt.Sprintf("at event %d, after %s", p.From, wording.PluralOrMore(p.Attempts, "failure", i.MoreAttempts))
	t.item(i)
	if !p.Quarantined {
		t.add(model.Entry{At: p.RetryAt, Subject: i.Subject, Stage: stageEvent, What: "due", Error: p.LastError, Planned: true})
	}
	if key.Sequence == projection.Feed() { // to read it writes
		t.unknown("What has happened to the owner is not shown here. Look at %s.", record.OwnerSubject(source))
		return nil
	}
	page, err := t.DB.ReadEvents(ctx, eventlog.ReadEvents{Sequence: key.Sequence, Filter: eventlog.Filter{Source: source}, From: p.From, Limit: 1})
	for _, e := range page.Events {
		t.add(model.Entry{
			At: e.Occurred, Subject: i.Subject, Stage: stageEvent, What: "event", By: e.CausedBy,
			Detail: fmt.Sprintf("%s, number %d", e.Type, e.Number), Payload: e.Content, Failed: p.LastError != "",
		})
	}
	return err
}

func (t *teller) tellSchedule(ctx context.Context, scope countersign.Scope, id string) (relatives, error) {
	status, err := t.ReadSchedule(ctx, scope, id)
	if err != nil {
		return relatives{}, err
	}
	i := record.ScheduleItem(scope, status)
	t.item(i)
	t.add(model.Entry{At: status.Through, Subject: i.Subject, Stage: stageJob, What: "ticked", Detail: "up to this time", Error: i.Error, Failed: i.Error != "", Payload: status.Payload})
	t.add(model.Entry{At: i.Due, Subject: i.Subject, Stage: stageJob, What: "due", Planned: true})
	runs, err := t.tellLastRuns(ctx, scope, status)
	return relatives{others: append([]countersign.Subject{record.TriggerSubject(scope, status.Trigger)}, runs...)}, err
}

// tellUnanswered adds a message that has no answer.
func (t *teller) tellUnanswered(ctx context.Context, handler, id string) (relatives, error) {
	i, f, err := t.ReadUnanswered(ctx, handler, id)
	if err != nil {
		return relatives{}, err
	}
	t.item(i)
	if f.Attempts == 0 {
		t.unknown("%s has no answer: it was never delivered, it is being handled, its handler has failed each time and so wrote nothing, or its answer was deleted because of its age.", i.Subject)
		return relatives{others: refusalsOf(handler, id)}, nil
	}
	if f.Attempts > 1 {
		t.add(model.Entry{At: f.FirstAt, Subject: i.Subject, Stage: stageCommit, What: "failed", Detail: firstTime, Failed: true})
	}
	t.add(model.Entry{At: f.LastAt, Subject: i.Subject, Stage: stageCommit, What: "failed", Detail: wording.Plural(f.Attempts, "time") + " so far", Error: f.Reason, Failed: true})
	return relatives{others: refusalsOf(handler, id)}, nil
}

// refusalsOf returns the subject under which ack.Once stores the refusals and the dead letters of a message.
func refusalsOf(handler, id string) []countersign.Subject {
	return []countersign.Subject{record.DeliverySubject(handler + ":" + record.StoredKey(id))}
}

// tellLastRuns completes the item of a schedule that the story has, and returns the jobs of its last runs, the latest first.
func (t *teller) tellLastRuns(ctx context.Context, scope countersign.Scope, status occurrence.ScheduleStatus) (jobs []countersign.Subject, err error) {
	s := record.PlacedSchedule{Scope: scope, ScheduleStatus: status}
	runs, err := t.LastRuns(ctx, []record.PlacedSchedule{s}, record.RunsOfStory)
	if err != nil {
		return nil, err
	}
	subject := record.ScheduleSubject(scope, s.ID)
	for n := range t.story.Items {
		if i := &t.story.Items[n]; i.Subject == subject {
			s.NoteLastRun(i, runs[s.Name()])
			i.Note = fmt.Sprintf("Its expression is %q. %s", s.Cron, i.Note) // the note can end with a subject
		}
	}
	for _, run := range runs[s.Name()] {
		t.add(model.Entry{At: run.At, Subject: subject, Stage: stageJob, What: "ran", Detail: "its job is " + run.State(), Link: run.Job.Subject, Failed: run.HasFailed()})
		jobs = append(jobs, run.Job.Subject)
	}
	return jobs, nil
}
