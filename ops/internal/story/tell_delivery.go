package story

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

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

// addEvidence adds how a delivery was completed: which evidence there is under which contract, that the local state has committed it,
// and for which delivery the broker has confirmed the acknowledgment.
func (t *teller) addEvidence(r ack.Record) {
	s := record.DeliverySubject(r.Key)
	if r.EvidencedAt.IsZero() {
		return
	}
	// A record's terms don't change once it has evidence.
	evidence := fmt.Sprintf("%s, under version %d of the contract", r.Evidence, r.Terms.Version)
	if r.Terms.Version == 0 {
		evidence = r.Evidence + ", under an unknown version of the contract"
	}
	switch {
	case r.State == ack.TerminalFailure: // the evidence is not that of an effect
		t.add(model.Entry{At: r.EvidencedAt, Subject: s, Stage: stageAcknowledgment, What: "dead letter evidenced", Detail: evidence})
		return
	case r.Reference == "":
		evidence += "; the local state has not committed it yet"
	case r.CommittedAt.IsZero():
		evidence += "; " + describeLocalCommit(r) + ", at an unknown time"
		t.unknown("When the local state has committed the evidence of %s is unknown, because an earlier release has written the record.", s)
	}
	t.add(model.Entry{At: r.EvidencedAt, Subject: s, Stage: stageReceipt, What: "evidenced", Detail: evidence})
	t.add(model.Entry{At: r.CommittedAt, Subject: s, Stage: stageCommit, What: "committed", Detail: describeLocalCommit(r)})
	t.add(model.Entry{At: r.AcknowledgedAt, Subject: s, Stage: stageAcknowledgment, What: "acknowledged", Detail: describeConfirmation(r)})
}

func describeLocalCommit(r ack.Record) string {
	if r.Reference == r.Evidence {
		return "the local state has committed the evidence"
	}
	return "the local state has committed the evidence as " + r.Reference
}

func describeConfirmation(r ack.Record) string {
	if r.AcknowledgedDelivery == "" {
		return "the broker has confirmed it; for which delivery is unknown"
	}
	return "the broker has confirmed it for delivery " + r.AcknowledgedDelivery
}

// whatMarkedForReplay is the [model.Entry].What of a request to replay a dead letter.
const whatMarkedForReplay = "marked for replay"

// mostLetterBytes is how much of its letters a story reads before it stops.
const mostLetterBytes = 16 << 20

// addRefusals adds the first and the latest refusal of each delivery. The store has only the reason of the latest.
func (t *teller) addRefusals(all []ack.RefusedDelivery) {
	for _, r := range all {
		e := model.Entry{Subject: record.DeliverySubject(r.Key), Stage: stageRequest, What: "refused", By: r.Delivery, Failed: true}
		if r.Count > 1 || r.FirstAt.Before(r.LastAt) {
			e.At = r.FirstAt
			e.Detail = firstTime
			t.add(e)
		}
		e.At = r.LastAt
		e.Detail = fmt.Sprintf("%s, %s", r.Refusal, wording.Plural(r.Count, "time"))
		e.Error = r.Reason
		t.add(e)
	}
}

// noteLostBeginning looks for operators in the whole audit log if a failed replay has left a letter no earlier time.
func (t *teller) noteLostBeginning(h deadletter.Head) {
	isEarlier := func(e model.Entry) bool { return e.Subject == record.DeliverySubject(h.Key) && e.At.Before(h.KeptAt) }
	if record.HasFailedReplay(h) && !slices.ContainsFunc(t.story.Entries, isEarlier) {
		t.hasLostBeginning = true
	}
}

// completeErrors puts the text of a letter's error in place of its type, in the entries of the letter's delivery.
func (t *teller) completeErrors(h deadletter.Head, text string) {
	for n, e := range t.story.Entries {
		isOwn := e.Subject == record.DeliverySubject(h.Key) && (e.By == h.Delivery || e.By == "")
		if isOwn && record.IsErrorOf(h, e.Error) {
			t.story.Entries[n].Error = record.WithErrorText(e.Error, text)
		}
	}
}

// addLetters adds the letters of a delivery. Their subjects and headers are payloads, like their bodies.
func (t *teller) addLetters(ctx context.Context, letters deadletter.Reviews) error {
	read := 0
	for _, h := range letters {
		t.noteLostBeginning(h.Head)
		t.addMark(h.Mark)
		kept := model.Entry{
			At: h.KeptAt, Subject: record.DeliverySubject(h.Key), Stage: stageAcknowledgment, What: "dead letter", By: h.Delivery,
			Detail: wording.Plural(h.BodySize, "byte"), Error: h.Reason, Failed: true, HasPayload: !h.IsPartial(),
		}
		if deadletter.IsOfNewJob(h.Key) { // nobody has delivered it
			kept.Stage = stageJob
			kept.By = ""
		}
		if h.Provisional {
			kept.Detail += ", provisional: the broker may deliver it again"
		}
		if h.IsPartial() {
			kept.Detail += ", not all stored: the broker was not told"
		}
		if t.payloads && read > mostLetterBytes {
			t.unknown("The dead letters are too large to show them all. Read them with the command countersign letters.")
		}
		if !t.payloads || read > mostLetterBytes {
			t.add(kept)
			continue
		}
		content, _, err := t.Port.Letters().ReadLetter(ctx, h.Head)
		if err != nil {
			return err
		}
		read += h.Stored
		kept.Payload = content.Body
		t.add(kept)
		if content.ErrorText != "" {
			t.completeErrors(h.Head, content.ErrorText)
		}
		if headers := formatHeaders(content); len(headers) > 0 {
			t.add(model.Entry{At: kept.At, Subject: kept.Subject, Stage: kept.Stage, What: "headers", Payload: headers})
		}
	}
	return nil
}

// addMark adds nothing for the zero mark, which has no time.
func (t *teller) addMark(m deadletter.Mark) {
	marked := model.Entry{At: m.At, Subject: record.DeliverySubject(m.Key), Stage: stageAcknowledgment, What: whatMarkedForReplay, By: m.Operator}
	if m.IsHeld(t.Now) {
		marked.Detail = "a consumer has taken it"
	}
	t.add(marked)
}

// addHandled ends the story of a refused delivery whose message was handled later. That of a gate has its record instead.
func (t *teller) addHandled(i model.Item) {
	if i.State == record.StateHandled {
		t.add(model.Entry{At: i.Since, Subject: i.Subject, Stage: stageAcknowledgment, What: "handled"})
	}
}

// handledMessages returns the messages of the letters that ack.Once has handled. Their answers say how that has ended.
func handledMessages(letters deadletter.Reviews) (messages []countersign.Subject) {
	for _, r := range letters {
		if !r.HandledAt.IsZero() && !r.IsOfGate {
			messages = append(messages, countersign.NewSubject(countersign.MessageSubject, r.Consumer(), r.MessageID))
		}
	}
	return messages
}

// formatHeaders returns a line for each header, and for what else the broker knew about the message.
func formatHeaders(c deadletter.Content) []byte {
	var lines strings.Builder
	if c.Subject != "" {
		fmt.Fprintf(&lines, "subject %q\n", c.Subject)
	}
	if len(c.OrderKey) > 0 {
		fmt.Fprintf(&lines, "order key %q\n", c.OrderKey)
	}
	for _, h := range c.Headers {
		fmt.Fprintf(&lines, "%s: %q\n", strings.Trim(strconv.Quote(h.Name), `"`), h.Value)
	}
	return []byte(strings.TrimSuffix(lines.String(), "\n"))
}

// tellNewJob tells a row of new_jobs, pending or refused.
func (t *teller) tellNewJob(ctx context.Context, d record.Delivery) (relatives, error) {
	t.item(d.Item)
	t.add(model.Entry{At: d.NewJob.InsertedAt, Subject: d.Item.Subject, Stage: stageJob, What: "inserted", Detail: "into new_jobs"})
	var related relatives
	if record.KindOf(d.Item.Cause) != "" { // a program can set any text
		related.cause = d.Item.Cause
	}
	return related, t.addLetters(ctx, d.Letters)
}

// findNewJobs returns the rows that a record has caused. Without them, its verdict would say that all is done.
func (t *teller) findNewJobs(ctx context.Context, cause countersign.Subject, r relatives) (subjects []countersign.Subject, err error) {
	if r.until.IsZero() || t.family != nil {
		return nil, nil
	}
	all, err := t.NewJobs(ctx, t.IsScan)
	if err != nil {
		return nil, err
	}
	if all.IsCut {
		t.cut("Only the first %d rows of new_jobs were looked at.", record.MostNewJobs)
	}
	for _, row := range all.Rows {
		if row.Cause == cause {
			subjects = append(subjects, row.Subject())
		}
	}
	return subjects, nil
}

func judgeNewJob(i model.Item) (urgency, string) {
	if i.State == record.StateDeadLetter {
		return keepsFailing, "was not recorded: its row of new_jobs was refused, and is a dead letter"
	}
	return stillWaiting, "is still a row of new_jobs, and waits for countersign-server or a worker with TakeNewJobs"
}
