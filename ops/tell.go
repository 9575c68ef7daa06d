package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// tell adds a record to the story, and says where to look for what belongs to it.
func (t *teller) tell(ctx context.Context, s countersign.Subject) (relatives, error) {
	kind, names, err := s.Parse()
	if err != nil {
		return relatives{}, err
	}
	s = countersign.NewSubject(kind, names...) // as the store writes it
	switch kind {
	case countersign.MessageSubject:
		return t.tellMessage(ctx, s, names[0], names[1])
	case countersign.JobSubject:
		return t.tellJob(ctx, s, names[0])
	case countersign.EffectSubject:
		return t.tellEffect(ctx, s, names[0], names[1])
	case countersign.OwnerSubject:
		return relatives{}, t.tellOwner(ctx, s, names[0])
	case countersign.DeliverySubject:
		return t.tellDelivery(ctx, s, names[0])
	case countersign.PartitionSubject:
		return relatives{}, t.tellPartition(ctx, s, observerOf(names), names[4])
	}
	return relatives{}, t.tellTrigger(ctx, s, scopeOf(names[0], names[1]), names[2])
}

func (t *teller) tellMessage(ctx context.Context, s countersign.Subject, handler, id string) (relatives, error) {
	a, err := t.db.ReadAnswer(ctx, handler, id)
	if err != nil {
		return relatives{}, err
	}
	if a == nil {
		t.item(Item{Subject: s, State: "not_answered"})
		t.unknown("%s has no answer: it was never delivered, it is being handled, its handler has failed each time and so wrote nothing, or its answer was deleted because of its age.", s)
		return relatives{}, nil
	}
	r := relatives{}
	if job, err := t.findJob(ctx, id); err != nil {
		return r, err
	} else if job != nil { // a worker has handled it with once.Do
		r.cause = countersign.NewSubject(countersign.JobSubject, id)
	}
	t.item(messageItem(*a))
	t.add(Entry{At: a.PublishedAt, Subject: s, What: "published"})
	if a.Refused { // and its transaction was rolled back
		t.add(Entry{At: a.At, Subject: s, What: "refused"})
		return r, nil
	}
	t.add(Entry{At: a.At, Subject: s, What: "answered", Payload: a.Answer})
	r.ended = a.At
	return r, nil
}

func messageItem(a once.Answered) Item {
	i := Item{Subject: countersign.NewSubject(countersign.MessageSubject, a.Handler, a.ID), State: "answered", Since: a.At}
	if a.Refused {
		i.State, i.Error = "refused", string(a.Answer)
	} else if len(a.Answer) == 0 {
		i.State = stateErased
	}
	return i
}

// findJob returns the request that reads a job, or nil if no job has this id.
func (t *teller) findJob(ctx context.Context, id string) (*occurrence.ReadOccurrence, error) {
	req := occurrence.FindOccurrences{ID: id}
	if place, known := t.places[id]; known {
		return &place, nil
	}
	if req.Check() != nil {
		return nil, nil
	}
	found, err := t.db.FindOccurrences(ctx, req)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	t.places[id] = found[0]
	return &found[0], nil
}

// findRecorded returns the jobs that something has recorded until a time.
func (t *teller) findRecorded(ctx context.Context, cause countersign.Subject, until time.Time) (all []countersign.Subject, err error) {
	if until.IsZero() {
		return nil, nil
	}
	if t.searches++; t.searches > maxSearches {
		t.unknown("The jobs that the last records have caused were not looked for. Show these records one by one.")
		return nil, nil
	}
	found, err := t.db.FindOccurrences(ctx, occurrence.FindOccurrences{Cause: cause, From: until.Add(-recordedWithin), Until: until.Add(time.Second), Limit: maxItems})
	for _, f := range found {
		t.places[f.ID] = f
		all = append(all, countersign.NewSubject(countersign.JobSubject, f.ID))
	}
	t.unknown("Jobs are only found if they were recorded in the last minute before their cause was handled.")
	return all, err
}

func (t *teller) tellJob(ctx context.Context, s countersign.Subject, id string) (relatives, error) {
	place, err := t.findJob(ctx, id)
	if err != nil {
		return relatives{}, err
	}
	if place == nil {
		return relatives{}, &UnknownSubjectError{Subject: s}
	}
	o, err := t.db.ReadOccurrence(ctx, *place)
	if err != nil {
		return relatives{}, err
	}
	deliveries, err := t.db.FindEvidence(ctx, []string{id})
	if err != nil {
		return relatives{}, err
	}
	i, r := jobItem(o), relatives{cause: o.Cause}
	for _, d := range deliveries { // a gate handles the job: see ack.Jobs
		i.checkDelivery(d)
		r.others = append(r.others, countersign.NewSubject(countersign.DeliverySubject, d.Key))
	}
	t.item(i)
	t.add(Entry{At: o.RecordedAt, Subject: s, What: "recorded", By: string(o.Cause), Detail: withTrace(withOrder(o), o.Trace), Payload: o.Payload})
	for _, r := range o.Receipts {
		t.add(Entry{At: r.RecordedAt, Subject: s, What: "receipt", Detail: receiptText(r), Payload: r.Response})
	}
	if o.Epoch > 1 {
		t.unknown("Only the last error of a job is stored, and not when each attempt began. The logs of the workers have more.")
	}
	tried := "after " + plural(o.Attempt, "attempt")
	switch o.State {
	case occurrence.Waiting:
		e := Entry{At: o.DueAt, Subject: s, What: "due"}
		if o.Attempt > 0 {
			e.Detail = tried
		}
		t.add(e)
		r.others = append(r.others, triggerSubject(o.Scope, o.Trigger)) // it can be paused
	case occurrence.InProgress:
		t.add(Entry{At: o.LeaseUntil, Subject: s, What: "lease_ends", By: o.Worker, Detail: fmt.Sprintf("of attempt %d; then another worker can claim it", o.Attempt)})
	case occurrence.Completed:
		r.ended = o.EndedAt
		fallthrough
	default:
		t.add(Entry{At: o.EndedAt, Subject: s, What: string(o.State), Detail: tried})
	}
	message, err := t.db.ReadAnswer(ctx, o.Trigger, id) // of a handler that uses once.Do
	if message != nil {
		r.others = append(r.others, countersign.NewSubject(countersign.MessageSubject, o.Trigger, id))
	}
	return r, err
}

// withOrder says what the job is, and whether it waits for others.
func withOrder(o occurrence.Occurrence) string {
	text := o.Trigger + " " + o.IdempotencyID
	if o.OrderKey != "" {
		text += ", after earlier ones with the order key " + o.OrderKey
	}
	return text
}

func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

func withTrace(text, trace string) string {
	if trace != "" {
		text += ", trace " + trace
	}
	return strings.TrimPrefix(text, ", ")
}

func receiptText(r receipt.Receipt) string {
	text := r.Key.Effect + ": " + string(r.Outcome)
	switch r.Outcome {
	case receipt.Appended:
		text += fmt.Sprintf(" events %d to %d of %s/%s/%s", r.First, r.Last, r.Key.Namespace.EventStore, r.Key.Namespace.Name, r.Sequence)
	case receipt.Refused:
		text += ", " + strings.Join(r.Reasons, "; ")
	}
	return text
}

func (t *teller) tellTrigger(ctx context.Context, s countersign.Subject, scope countersign.Scope, id string) error {
	all, err := t.db.ReadQueue(operator.WithSurvey(ctx), scope) // it counts no finished jobs
	if err != nil {
		return err
	}
	for _, status := range all {
		if status.Trigger == id {
			t.item(triggerItem(scope, status))
			return nil
		}
	}
	registered, err := t.db.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: scope.EventStore, ID: id})
	if err != nil {
		return err
	}
	if len(registered) == 0 {
		return &UnknownSubjectError{Subject: s}
	}
	t.item(Item{Subject: s, State: "active", Actions: []Action{Pause}}) // it has neither jobs nor settings
	return nil
}

func triggerItem(scope countersign.Scope, t occurrence.TriggerStatus) Item {
	b := triggerBacklog(scope, t)
	i := Item{Subject: triggerSubject(scope, t.Trigger), State: "active", Actions: []Action{Pause}}
	i.Title = fmt.Sprintf("%d waiting, %d of at most %d running, %d quarantined", b.Waiting, b.Running, t.Settings.LiveLeases, b.Stuck)
	if t.Settings.Paused.Operator != "" {
		i.State, i.Since, i.Actions = "paused", t.Settings.Paused.At, []Action{Resume}
	}
	return i
}

func (t *teller) tellEffect(ctx context.Context, s countersign.Subject, owner, id string) (relatives, error) {
	found, err := t.db.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: id})
	if err != nil {
		return relatives{}, err
	}
	if len(found) == 0 {
		return relatives{}, &UnknownSubjectError{Subject: s}
	}
	e := found[0]
	t.item(effectItem(owner, e))
	cause, err := t.tellRequester(ctx, owner, e.Effect.AcceptedAt)
	if err != nil {
		return relatives{}, err
	}
	t.effectEntries(s, e, cause)
	if e.Receipt == nil && e.ParkedAt.IsZero() && e.Attempts == 0 {
		return relatives{}, t.tellBlocker(ctx, owner, e.Effect)
	}
	return relatives{ended: e.ReceivedAt}, nil
}

func (t *teller) effectEntries(s countersign.Subject, e relay.EffectStatus, cause string) {
	t.add(Entry{At: e.RequestedAt, Subject: s, What: "requested", By: cause, Detail: withTrace(e.Effect.Kind, e.Trace), Payload: e.Effect.Payload.Bytes})
	t.add(Entry{At: e.ParkedAt, Subject: s, What: "parked"})
	switch {
	case e.Receipt != nil:
		t.add(Entry{At: e.ReceivedAt, Subject: s, What: string(e.Receipt.Outcome)})
	case e.Attempts > 0:
		t.add(Entry{At: e.RetryAt, Subject: s, What: "due", Detail: "after " + plural(e.Attempts, "attempt")})
	case e.ParkedAt.IsZero():
		t.add(Entry{At: e.Effect.NotBefore, Subject: s, What: "due"})
	}
}

const (
	pageSize = 1_000
	maxPages = 10 // of the messages or effects of an owner
)

// tellRequester tells which message has moved an owner to a position, and returns its id.
func (t *teller) tellRequester(ctx context.Context, owner string, position uint64) (string, error) {
	var id string
	whole, err := t.messages(ctx, owner, func(m durable.HandledMessage) {
		if m.CommittedThrough == position {
			id = m.ID
			t.addMessage(owner, m)
		}
	})
	if id == "" && err == nil {
		why := "its inbox record was deleted because of its age"
		if !whole {
			why = "the owner has too many messages to look at"
		}
		t.unknown("It is not known which message has requested the effect: %s.", why)
	}
	return id, err
}

func (t *teller) addMessage(owner string, m durable.HandledMessage) {
	t.add(Entry{At: m.At, Subject: countersign.NewSubject(countersign.OwnerSubject, owner), What: "handled", By: m.ID, Detail: fmt.Sprintf("now at position %d", m.CommittedThrough)})
}

// messages calls f for the messages of an owner. It reports whether these are all.
func (t *teller) messages(ctx context.Context, owner string, f func(durable.HandledMessage)) (whole bool, err error) {
	req := durable.ListMessages{Owner: owner, Limit: pageSize}
	for range maxPages {
		page, err := t.db.ListMessages(ctx, req)
		if err != nil {
			return false, err
		}
		for _, m := range page {
			f(m)
			req.After = m.ID
		}
		if len(page) < pageSize {
			return true, nil
		}
	}
	return false, nil
}

// tellBlocker tells which effect of the owner is published before one that was not tried yet.
func (t *teller) tellBlocker(ctx context.Context, owner string, e durable.Effect) error {
	pending, err := t.db.ReadPending(ctx, durable.ReadPending{Owner: owner})
	if err != nil {
		return err
	}
	for _, p := range pending {
		if p.ID == e.ID {
			return nil
		}
		found, err := t.db.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: p.ID})
		if err != nil {
			return err
		}
		for _, b := range found {
			if b.Attempts > 0 && b.Error != "" { // it waits for its next attempt, and the others of the owner wait for it
				i := effectItem(owner, b)
				t.item(i)
				t.effectEntries(i.Subject, b, "")
				return nil
			}
		}
	}
	return nil
}

func ownerItem(ctx context.Context, db store.Backend, owner string) (Item, durable.Image, error) {
	img, err := db.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
	if err != nil {
		return Item{}, img, err
	}
	i := Item{Subject: countersign.NewSubject(countersign.OwnerSubject, owner), Title: fmt.Sprintf("%s at position %d", img.Mode, img.Position), State: "open", Actions: []Action{Close, Erase}}
	if img.Closed {
		closing, err := db.ReadClosing(ctx, owner)
		if err != nil {
			return i, img, err
		}
		if i.State, i.Since, i.Actions = "closed", closing.At, []Action{Erase}; img.Erased {
			i.State, i.Since, i.Actions = "erased", closing.ErasedAt, nil
		}
	}
	return i, img, nil
}

func (t *teller) tellOwner(ctx context.Context, s countersign.Subject, owner string) error {
	i, img, err := ownerItem(ctx, t.db, owner)
	if _, unknown := errors.AsType[*durable.UnknownOwnerError](err); unknown {
		return &UnknownSubjectError{Subject: s}
	}
	if err != nil {
		return err
	}
	t.item(i)
	if !img.PrunedThrough.IsZero() {
		t.unknown("Records of messages that were published until %s can have been deleted.", img.PrunedThrough.Format(time.RFC3339))
	}
	requesters := map[uint64]string{} // the ids of messages, by the position that they have moved the owner to
	whole, err := t.messages(ctx, owner, func(m durable.HandledMessage) {
		requesters[m.CommittedThrough] = m.ID
		t.addMessage(owner, m)
	})
	if err != nil {
		return err
	}
	req := relay.ListEffects{Owner: owner, Limit: pageSize}
	for n := 1; ; n++ {
		page, err := t.db.ListEffects(ctx, req)
		if err != nil {
			return err
		}
		for _, e := range page {
			i := effectItem(owner, e)
			if req.After = e.Effect.ID; e.Receipt == nil && len(t.story.Items) < maxItems {
				t.item(i)
			}
			t.effectEntries(i.Subject, e, requesters[e.Effect.AcceptedAt])
		}
		if len(page) < pageSize {
			break
		}
		if n == maxPages {
			whole = false
			break
		}
	}
	if !whole {
		t.unknown("The owner has too many messages or effects to show. Those with the first %d ids are shown.", pageSize*maxPages)
	}
	return nil
}

func (t *teller) tellDelivery(ctx context.Context, s countersign.Subject, key string) (relatives, error) {
	r, err := t.db.GetEvidence(ctx, key)
	if err != nil {
		return relatives{}, err
	}
	refused, err := t.db.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{Key: key})
	switch {
	case err != nil:
		return relatives{}, err
	case r.Key == "" && len(refused.Deliveries) == 0:
		return relatives{}, &UnknownSubjectError{Subject: s}
	}
	related, i := relatives{ended: r.EvidencedAt}, Item{Subject: s, State: "refused"}
	if r.Key != "" {
		i = deliveryItem(r)
	}
	place, err := t.findJob(ctx, jobOf(key))
	if err != nil {
		return relatives{}, err
	}
	if place != nil { // the message is a job: see ack.Jobs
		related.cause = countersign.NewSubject(countersign.JobSubject, place.ID)
		o, err := t.db.ReadOccurrence(ctx, *place)
		if err != nil {
			return relatives{}, err
		}
		if isOver := o.State == occurrence.Completed || o.State == occurrence.Cancelled; isOver && (len(i.Actions) > 0 || r.State == ack.EffectConfirmed) {
			i.Note += fmt.Sprintf(" Its job is %s, so the message never comes again: do the rest by hand.", o.State)
		}
	}
	t.item(i)
	for _, d := range refused.Deliveries {
		t.add(Entry{At: d.LastAt, Subject: s, What: "refused", By: d.Delivery, Detail: strings.Trim(fmt.Sprintf("%s, %s: %s", d.Refusal, plural(d.Count, "time"), d.Reason), ": ")})
	}
	t.add(Entry{At: r.ReceivedAt, Subject: s, What: "received", Detail: fmt.Sprintf("%s since then, last as %s", plural(r.Deliveries, "time"), r.Delivery)})
	t.add(Entry{At: r.KeySince, Subject: s, What: "called", Detail: "with the idempotency key " + r.ProviderKey})
	t.add(Entry{At: r.ReservedAt, Subject: s, What: "reserved", By: r.Owner, Detail: fmt.Sprintf("attempt %d, %s", r.Attempts, r.Attempt)})
	t.add(Entry{At: r.EvidencedAt, Subject: s, What: "evidenced", Detail: r.Evidence})
	t.add(Entry{At: r.AcknowledgedAt, Subject: s, What: "acknowledged"})
	return related, nil
}

func (t *teller) tellPartition(ctx context.Context, s countersign.Subject, key eventlog.ObserverKey, source string) error {
	found, err := t.db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source})
	if err != nil {
		return err
	}
	skipped, err := t.db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source, Skipped: true})
	if err != nil {
		return err
	}
	if len(found)+len(skipped) == 0 {
		return &UnknownSubjectError{Subject: s}
	}
	if len(found) == 0 {
		t.item(Item{Subject: s, State: "up_to_date"})
		return nil
	}
	p := found[0]
	i := partitionItem(key, p)
	i.Title = fmt.Sprintf("at event %d, after %s", p.From, plural(p.Attempts, "failure"))
	t.item(i)
	if !p.Quarantined {
		t.add(Entry{At: p.RetryAt, Subject: s, What: "due"})
	}
	if key.Sequence == projection.Feed() { // to read it writes
		t.unknown("What has happened to the owner is not shown here. Look at %s.", countersign.NewSubject(countersign.OwnerSubject, source))
		return nil
	}
	page, err := t.db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: key.Sequence, Filter: eventlog.Filter{Source: source}, From: p.From, Limit: 1})
	for _, e := range page.Events {
		t.add(Entry{At: e.Occurred, Subject: s, What: "event", By: e.CausedBy, Detail: fmt.Sprintf("%s, number %d", e.Type, e.Number), Payload: e.Content})
	}
	return err
}
