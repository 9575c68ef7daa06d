package story

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/reserved"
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

const unknownOrigin = "The cause and the tenant of an outbox message are unknown if an earlier release has stored it."

// maySend reports whether the user's code can have run for a record. Only jobs and effects say for sure that it has not.
func maySend(s countersign.Subject, r relatives) bool {
	kind := record.KindOf(s)
	return !r.until.IsZero() || kind == countersign.MessageSubject || kind == countersign.DeliverySubject || kind == countersign.PartitionSubject
}

// findSent returns the outbox messages that have a cause, the unfinished ones first.
func (t *teller) findSent(ctx context.Context, cause countersign.Subject, r relatives) ([]inspect.SentEffect, error) {
	if t.onlyBlockers || !maySend(cause, r) {
		return nil, nil
	}
	req := inspect.FindSent{Cause: cause, Limit: t.mostFound(), IsThorough: t.isThorough}
	if t.used.searches <= maxSearches && t.WorkLeft > 0 {
		req.Times = timesOfSending(r)
		if r.id != "" {
			req.Owner = reserved.OwnerOfKey(r.id)
		}
	}
	sent, canFind, err := t.FindSent(ctx, req)
	switch {
	case err != nil:
		return nil, err
	case !canFind:
		t.unknown("This store can't be searched for the outbox messages that a record has sent.")
	case sent.MissesPending:
		t.cut("Too many outbox messages are pending to look at the causes of all. If you miss one, search for its key.")
	case sent.MissesPublished:
		t.unknown("All pending outbox messages were looked at, but not all published ones. If you miss one, search for its key.")
	}
	if sent.HasMore {
		t.cut("%s has sent too many outbox messages to look at all of them.", cause)
	}
	if !sent.LastUnknown.IsZero() && !sent.LastUnknown.Before(r.from) {
		t.unknown(unknownOrigin)
	}
	return sent.Effects, nil
}

// timesOfSending returns when a record has most likely sent its messages: at its beginning, just before its end, or in its last step.
func timesOfSending(r relatives) (times []time.Time) {
	if r.until.IsZero() {
		return nil
	}
	const transaction = time.Second // how long before its commit a message is usually sent
	times = []time.Time{r.from, r.until.Add(-transaction)}
	if len(r.commits) > 0 {
		times = slices.Insert(times, 1, r.commits[len(r.commits)-1].Add(-transaction))
	}
	return slices.CompactFunc(times, func(a, b time.Time) bool { return a.Unix() == b.Unix() })
}

// splitSent returns the subjects of the outbox messages that were not applied, and of the others.
func (t *teller) splitSent(sent []inspect.SentEffect) (open, applied []countersign.Subject) {
	for _, e := range sent {
		t.factsOf(e.Subject()).isFoundByCause = true
		if e.IsApplied {
			applied = append(applied, e.Subject())
		} else {
			open = append(open, e.Subject())
		}
	}
	return open, applied
}

// tellActs adds what operators have done with the records of the story.
func (t *teller) tellActs(ctx context.Context) error {
	subjects := map[countersign.Subject]bool{}
	var since time.Time
	for _, e := range t.story.Entries {
		subjects[e.Subject] = true
		if since.IsZero() || e.At.Before(since) {
			since = e.At
		}
	}
	for _, i := range t.story.Items {
		if !subjects[i.Subject] || !slices.ContainsFunc(t.story.Entries, func(e model.Entry) bool { return e.Subject == i.Subject && !e.Planned }) {
			subjects[i.Subject] = true
			since = time.Time{} // it can be older than the entries
		}
	}
	if t.hasLostBeginning {
		since = time.Time{}
	}
	acts, err := t.readActs(ctx, since)
	if err != nil {
		return err
	}
	acts = slices.DeleteFunc(acts, func(a audit.Act) bool { return !subjects[a.Subject] })
	for _, own := range t.acts {
		if !slices.ContainsFunc(acts, func(a audit.Act) bool {
			return a.Subject == own.Subject && a.Action == own.Action && a.At.Equal(own.At)
		}) {
			acts = append(acts, own)
		}
	}
	for _, a := range acts {
		if record.IsReplayOfProjection(model.Action(a.Action), a.Subject) {
			t.unknown("Note that %s.", record.ProjectionReplayNote)
		}
		t.add(model.Entry{At: a.At, Subject: a.Subject, Stage: stageAct, What: a.Action, By: a.Operator, Detail: a.Reason})
	}
	return nil
}

// readActs returns the acts since a time. The audit log has no index of subjects, so of many acts it returns the first and the last.
func (t *teller) readActs(ctx context.Context, since time.Time) ([]audit.Act, error) {
	req := audit.ListActs{Since: since, Limit: mostActs}
	if t.isThorough {
		req.Limit = audit.MaxPageLimit
	}
	page, err := t.DB.ListActs(ctx, req)
	acts := page.Acts
	for t.isThorough && page.Next != "" && err == nil {
		req.After = page.Next
		page, err = t.DB.ListActs(ctx, req)
		acts = append(acts, page.Acts...)
	}
	if err != nil || page.Next == "" {
		return acts, err
	}
	last, err := t.DB.ListActs(ctx, audit.ListActs{Since: acts[len(acts)-1].At, Limit: mostActs, Newest: true})
	if last.Next != "" {
		t.unknown("Operators have done too much since then to look at all of it, so some of their actions can be missing. A limit above %d looks at all.", pageSize)
	}
	for _, a := range slices.Backward(last.Acts) {
		if !slices.Contains(page.Acts, a) {
			acts = append(acts, a)
		}
	}
	return acts, err
}
