package sqlstore

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/hex"
	"encoding/json"
	"math"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
)

// ReadEvents implements [eventlog.Store]. Of a filter's fields, only the source has an index. For any other, the
// database steps over all events of the sequence that don't match. Add an index for the fields that you search by.
func (s *Store) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (page eventlog.Page, err error) {
	err = s.read(ctx, req.Check(), func(t *txn) error {
		page, err = t.readPage(req)
		return err
	})
	return page, err
}

func (t *txn) readPage(req eventlog.ReadEvents) (eventlog.Page, error) {
	req.Limit = cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	stored, err := t.readSequence(req.Sequence)
	if err != nil {
		return eventlog.Page{}, err
	}
	if err := rules.CheckNumber(req.Sequence.Named(), req.From, req.Incarnation, stored.Tail); err != nil {
		return eventlog.Page{}, err
	}
	// NewPage needs one event beyond either limit, to see that there is another page.
	size := 0
	isLast := func(e eventlog.Recorded) bool {
		size += e.Size()
		return size > eventlog.MaxPageBytes
	}
	condition, args := matching(req.Sequence, req.Filter, req.From)
	args = append(args, cmp.Or(req.Before, math.MaxInt64), req.Limit+1)
	found, err := queryUntil(t, eventFields, isLast,
		`SELECT `+eventColumns+` FROM events WHERE `+condition+` AND number < $14 ORDER BY number LIMIT $15`, args...)
	if err != nil {
		return eventlog.Page{}, err
	}
	page := rules.NewPage(req, found, stored.Next)
	page.Tail = stored.Next
	page.Incarnation = stored.Incarnation
	return page, nil
}

// ReadTail implements [eventlog.Store]. Its filter costs as much as that of [Store.ReadEvents].
func (s *Store) ReadTail(ctx context.Context, req eventlog.ReadTail) (tail eventlog.Tail, err error) {
	err = s.read(ctx, req.Check(), func(t *txn) error {
		stored, err := t.readSequence(req.Sequence)
		if err != nil {
			return err
		}
		last, err := t.highestMatch(req.Sequence, req.Filter, 0)
		if err != nil {
			return err
		}
		tail = stored.Tail
		if last != nil {
			tail.Last = *last
			tail.Found = true
		}
		return nil
	})
	return tail, err
}

// AwaitEvents implements [eventlog.Store]. Nothing wakes it, so each caller sends a query every [pollInterval].
func (s *Store) AwaitEvents(ctx context.Context, req eventlog.AwaitEvents) error {
	const forever = math.MaxInt64
	_, err := poll(ctx, forever, func() (arrived []eventlog.Tail, err error) {
		err = s.read(ctx, req.Check(), func(t *txn) error {
			stored, err := t.readSequence(req.Sequence)
			if err != nil {
				return err
			}
			if stored.Next > req.From {
				arrived = []eventlog.Tail{stored.Tail}
			}
			return rules.CheckNumber(req.Sequence.Named(), req.From, req.Incarnation, stored.Tail)
		})
		return arrived, err
	})
	return err
}

// refuseFeed refuses the namespace of the feed of owners, which only a store with projections must keep. Without the
// refusal, the feed would look empty, and its readers would miss every owner.
func refuseFeed(ns countersign.Namespace) error {
	if ns == projection.Feed().Namespace {
		return &store.UnsupportedError{Capability: "the feed of owners"}
	}
	return nil
}

// A storedSequence is a row of the table sequences. Its Tail has only Next and Incarnation.
type storedSequence struct {
	eventlog.Tail
	indexed uint64
}

// readSequence returns the zero value for a sequence without events.
func (t *txn) readSequence(q eventlog.Sequence) (storedSequence, error) {
	if err := refuseFeed(q.Namespace); err != nil {
		return storedSequence{}, err
	}
	fields := func(s *storedSequence) []any { return []any{&s.Next, &s.Incarnation, &s.indexed} }
	found, err := queryRow(t, fields, `SELECT next, incarnation, indexed FROM sequences WHERE `+inSequence, withSequence(q)...)
	if found == nil {
		return storedSequence{}, err
	}
	return *found, nil
}

// highestMatch returns the number of the last event that matches, or nil if there is none from that number on.
func (t *txn) highestMatch(q eventlog.Sequence, f eventlog.Filter, from uint64) (*uint64, error) {
	if from > math.MaxInt64 { // a scope has seen the greatest number, and the next one fits no parameter
		return nil, nil
	}
	condition, args := matching(q, f, from)
	fields := func(number *uint64) []any { return []any{number} }
	return queryRow(t, fields, `SELECT number FROM events WHERE `+condition+` ORDER BY number DESC LIMIT 1`, args...)
}

// matching returns the condition that an event matches a filter, and its 13 parameters. A filter with a source gets a
// text of its own, because a database that plans a statement once would not use the index for a condition with OR.
func matching(q eventlog.Sequence, f eventlog.Filter, from uint64) (condition string, args []any) {
	bySource := `source = $5`
	if f.Source == "" {
		bySource = `source <> $5` // always true, since every event has a source
	}
	condition = inSequence + ` AND number >= $4 AND ` + bySource + `
		AND ($6 = '' OR source_type = $6) AND ($7 = '' OR stream_type = $7)
		AND ($8 = '' OR stream_id = $8) AND ($9 = '' OR subject = $9)
		AND ($10 OR event_type IN (SELECT value FROM json_array_elements_text($11)))
		AND ($12 OR EXISTS (
			SELECT 1 FROM json_array_elements_text(tags) WHERE value IN (SELECT value FROM json_array_elements_text($13))
		))`
	args = withSequence(q, from, f.Source, f.SourceType, f.StreamType, f.StreamID, f.Subject,
		len(f.EventTypes) == 0, list(f.EventTypes), len(f.Tags) == 0, tagsColumn{&f.Tags})
	return condition, args
}

// inSequence is the condition that a row belongs to the sequence in the first three parameters.
const inSequence = `event_store = $1 AND namespace = $2 AND sequence = $3`

// withSequence returns the parameters of [inSequence], followed by the others.
func withSequence(q eventlog.Sequence, others ...any) []any {
	return append([]any{q.Namespace.EventStore, q.Namespace.Name, q.Named().Name}, others...)
}

const eventColumns = `number, event_type, generation, source, source_type, stream_type, stream_id, subject,
	tags, content, occurred, correlation_id, causation_id, caused_by`

func eventFields(e *eventlog.Recorded) []any {
	return []any{
		&e.Number, &e.Type, &e.Generation, &e.Source, &e.SourceType, &e.StreamType, &e.StreamID, &e.Subject,
		tagsColumn{&e.Tags}, &e.Content, timeColumn{&e.Occurred}, &e.CorrelationID, &e.CausationID, &e.CausedBy,
	}
}

// A tagsColumn stores tags as a JSON list of their keys. The keys are hexadecimal, because each has a NUL, which the
// JSON functions of Postgres refuse.
type tagsColumn struct{ tags *[]eventlog.Tag }

// Value implements [driver.Valuer].
func (c tagsColumn) Value() (driver.Value, error) {
	var keys []string
	for _, tag := range *c.tags {
		keys = append(keys, hex.EncodeToString([]byte(rules.TagKey(tag))))
	}
	return list(keys), nil
}

// Scan implements [sql.Scanner].
func (c tagsColumn) Scan(stored any) error {
	var encoded sql.Null[[]byte] // the column is text in SQLite, and bytes in Postgres
	if err := encoded.Scan(stored); err != nil {
		return err
	}
	var keys []string
	if err := json.Unmarshal(encoded.V, &keys); err != nil {
		return err
	}
	for _, key := range keys {
		decoded, err := hex.DecodeString(key)
		if err != nil {
			return err
		}
		*c.tags = append(*c.tags, rules.ParseTagKey(string(decoded)))
	}
	return nil
}
