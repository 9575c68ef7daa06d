package story

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// whatMarkedForReplay is the [model.Entry].What of a request to replay a dead letter.
const whatMarkedForReplay = "marked for replay"

// mostLetterBytes is how much of its letters a story reads before it stops.
const mostLetterBytes = 16 << 20

// addLetters adds the letters of a delivery. Their subjects and headers are payloads, like their bodies.
func (t *teller) addLetters(ctx context.Context, letters deadletter.Reviews) error {
	read := 0
	for _, h := range letters {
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
		content, _, err := t.Ledger.Letters().ReadLetter(ctx, h.Head)
		if err != nil {
			return err
		}
		read += h.Stored
		kept.Payload = content.Body
		t.add(kept)
		if content.ErrorText != "" {
			t.add(model.Entry{At: kept.At, Subject: kept.Subject, Stage: kept.Stage, What: "last error", Error: content.ErrorText, Failed: true})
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
