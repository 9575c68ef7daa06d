package ops

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store"
)

// A DeadLetter is a message that has left its broker without being handled. The store keeps it if its source has no other
// dead-letter destination, and was not told to drop it. Its fields can have personal data.
type DeadLetter struct {
	ID       string    `json:"id"`       // tells the letters of one delivery subject apart
	Delivery string    `json:"delivery"` // the broker's id of the message
	Reason   string    `json:"reason"`   // why it was given up
	At       time.Time `json:"at"`       // when it was kept last, by the store's clock

	// Provisional says that the message has failed, and that its broker was asked to deliver it again. The letter disappears when the
	// message is handled. If it stays, the broker has deleted the message, for example because of its age.
	Provisional bool `json:"provisional,omitzero"`

	PublishedAt   time.Time `json:"published_at,omitzero"`
	SchemaVersion uint32    `json:"schema_version,omitzero"`

	Subject  string   `json:"subject,omitzero"`    // the broker's subject, topic or queue
	Key      string   `json:"key,omitzero"`        // as in [github.com/countersign/countersign/ack.Message]
	OrderKey []byte   `json:"order_key,omitempty"` // by which the broker has routed or ordered it, such as the key of a Kafka record
	Headers  []Header `json:"headers,omitempty"`   // names can repeat
	Body     []byte   `json:"body"`
}

// A Header is a header or an attribute of a [DeadLetter].
type Header struct {
	Name  string `json:"name"`
	Value []byte `json:"value"`
}

// stateDeadLetter is the state of a delivery of which the store has a body.
const stateDeadLetter = "dead_letter"

// ReadDeadLetters returns the dead letters of a delivery subject with their bodies, the oldest first, so that you can publish them again.
// There are several if different messages had the same key, and none after they were erased. Call it only for operators who may see
// payloads. [List] finds the subjects, with the Kind "delivery" and the State "dead_letter".
//
// Another kind of subject is a [*countersign.MalformedError]. A store that can't keep dead letters is a [*store.UnsupportedError].
func ReadDeadLetters(ctx context.Context, db store.Backend, delivery countersign.Subject) ([]DeadLetter, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	kind, names, err := delivery.Parse()
	if err != nil {
		return nil, err
	}
	if kind != countersign.DeliverySubject {
		return nil, &countersign.MalformedError{Field: "subject", Reason: "is not a delivery"}
	}
	letters, err := (&look{db: db}).requireLetters(ctx)
	if err != nil {
		return nil, err
	}
	all := []DeadLetter{}
	for page := (deadletter.Page{Name: names[0], Limit: mostOfOneRead}); ; {
		heads, next, err := letters.ListLetters(ctx, page)
		if err != nil {
			return nil, err
		}
		for _, h := range heads {
			content, found, err := letters.ReadLetter(ctx, h)
			if err != nil {
				return nil, err
			}
			if found {
				all = append(all, newDeadLetter(h, content))
			}
		}
		if next == "" {
			slices.SortStableFunc(all, func(a, b DeadLetter) int { return a.At.Compare(b.At) })
			return all, nil
		}
		page.After = next
	}
}

func newDeadLetter(h deadletter.Head, c deadletter.Content) DeadLetter {
	letter := DeadLetter{
		ID: h.ID, Delivery: h.Delivery, Reason: h.Reason, At: h.KeptAt, Provisional: h.Provisional, PublishedAt: h.PublishedAt, SchemaVersion: h.SchemaVersion,
		Subject: c.Subject, Key: c.Key, OrderKey: c.OrderKey, Body: c.Body,
	}
	for _, header := range c.Headers {
		letter.Headers = append(letter.Headers, Header(header))
	}
	return letter
}

// letters returns the dead letters and failed attempts, or nil if db keeps none. A wrapper can have them in another store than the jobs.
func (l *look) letters(ctx context.Context) (deadletter.Store, error) {
	if !l.hasAskedForLedger {
		p, err := inspect.ReachLedger(ctx, l.db)
		if err != nil && !port.IsHidden(err) {
			return nil, err
		}
		l.ledger = p
		l.hasAskedForLedger = true
	}
	if l.ledger == nil {
		return nil, nil
	}
	return l.ledger.Letters(), nil
}

func (l *look) requireLetters(ctx context.Context) (deadletter.Store, error) {
	letters, err := l.letters(ctx)
	if err == nil && letters == nil {
		err = unsupported(l.db, "dead letters, and the erasure of deliveries")
	}
	return letters, err
}

// readLetters returns the first letters with a key.
func (l *look) readLetters(ctx context.Context, key string) ([]deadletter.Head, error) {
	letters, err := l.letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, _, err := letters.ListLetters(ctx, deadletter.Page{Name: key, Limit: maxItems})
	return heads, err
}

// findLetters returns an item for each key that has such letters.
func (l *look) findLetters(ctx context.Context, m deadletter.Match) ([]Item, error) {
	letters, err := l.letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, err := letters.FindLetters(ctx, m)
	return letterItems(heads), err
}

// letterItems returns an item for each run of letters with the same key.
func letterItems(heads []deadletter.Head) (items []Item) {
	for _, h := range slices.CompactFunc(heads, func(a, b deadletter.Head) bool { return a.Key == b.Key }) {
		items = append(items, letterItem(h))
	}
	return items
}

func letterItem(h deadletter.Head) Item {
	i := Item{Subject: deliverySubject(h.Key), Title: h.Delivery, State: stateDeadLetter, Since: h.KeptAt, Error: h.Reason, Name: gateOf(h.Key)}
	i.Actions = []Action{Erase}
	i.Note = "The store keeps the message as a dead letter, until you erase it or it expires."
	if h.Provisional {
		i.Note = "The store keeps a copy of the message until it is handled, in case the broker deletes it."
	}
	return i
}

// addLetter says that the store has the body of a delivery.
func (i *Item) addLetter(letter Item) {
	i.addNote(letter.Note)
	i.Actions = append(i.Actions, letter.Actions...)
}

func deadLetters(l *look, f Filter) part {
	return part{"delivery/" + stateDeadLetter, func(ctx context.Context, after string, limit int) ([]Item, string, error) {
		letters, err := l.letters(ctx)
		if err != nil || letters == nil {
			return nil, "", err
		}
		heads, next, err := letters.ListLetters(ctx, deadletter.Page{After: after, Limit: limit})
		return f.keep(letterItems(heads)), next, err
	}}
}

// mostLetterBytes is how much of its letters a story reads before it stops.
const mostLetterBytes = 16 << 20

// addLetters adds the letters of a delivery. Their subjects and headers are payloads, like their bodies.
func (t *teller) addLetters(ctx context.Context, heads []deadletter.Head) error {
	read := 0
	for _, h := range heads {
		kept := Entry{
			At: h.KeptAt, Subject: deliverySubject(h.Key), Stage: stageAcknowledgment, What: "dead letter", By: h.Delivery,
			Detail: plural(h.BodySize, "byte"), Error: h.Reason, Failed: true, HasPayload: !h.IsPartial(),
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
		content, _, err := t.ledger.Letters().ReadLetter(ctx, h)
		if err != nil {
			return err
		}
		read += h.Stored
		kept.Payload = content.Body
		t.add(kept)
		if headers := formatHeaders(content); len(headers) > 0 {
			t.add(Entry{At: kept.At, Subject: kept.Subject, Stage: kept.Stage, What: "headers", Payload: headers})
		}
	}
	return nil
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
