package events

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A accessPath is an index along which events are found. Of a filter that names several things,
// the index is used that finds the fewest events as a rule, and the other things are
// compared with what it finds.
type accessPath struct {
	page    *table.Query[schema.EventRow] // whole events, in order
	highest *table.Query[schema.EventRow] // the last numbers
	compare *table.Query[schema.EventRow] // the last events, with what a filter looks at
}

func newAccessPath(column string) accessPath {
	merged := schema.EventTable.Query("sequence_key "+column, "number").With(func(q *driver.Query) { q.Merged = true })
	last := merged.Reversed()
	return accessPath{
		page:    merged.With(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes }).Confirmed(),
		highest: last.Show("number"),
		compare: last.Show(compared),
	}
}

const compared = "number type source source_type stream_type stream_id subject tags"

var (
	allEvents    = newAccessPath("")
	bySource     = newAccessPath("source")
	byStreamID   = newAccessPath("stream_id")
	byType       = newAccessPath("type")
	byStreamType = newAccessPath("stream_type")
	bySourceType = newAccessPath("source_type")

	tagged         = schema.TagTable.Query("sequence_key tag", "number").With(func(q *driver.Query) { q.Merged = true })
	lastTagged     = tagged.Reversed()
	eventByNumber  = schema.EventTable.Query("sequence_key number", "").With(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes }).Confirmed()
	eventToCompare = schema.EventTable.Query("sequence_key number", "").Show(compared)
)

// choose returns the way for a filter, the places on it to begin at, and what is left to
// compare.
func choose(f eventlog.Filter) (w accessPath, places []eventlog.Event, rest eventlog.Filter) {
	rest = f
	switch {
	case f.Source != "":
		rest.Source = ""
		return bySource, []eventlog.Event{{Source: f.Source}}, rest
	case f.StreamID != "":
		rest.StreamID = ""
		return byStreamID, []eventlog.Event{{StreamID: f.StreamID}}, rest
	case len(f.EventTypes) > 0:
		rest.EventTypes = nil
		for _, t := range slices.Compact(slices.Sorted(slices.Values(f.EventTypes))) {
			places = append(places, eventlog.Event{Type: t})
		}
		return byType, places, rest
	case f.StreamType != "":
		rest.StreamType = ""
		return byStreamType, []eventlog.Event{{StreamType: f.StreamType}}, rest
	case f.SourceType != "":
		rest.SourceType = ""
		return bySourceType, []eventlog.Event{{SourceType: f.SourceType}}, rest
	}
	return allEvents, []eventlog.Event{{}}, rest
}

// byTags reports whether the tags of a filter are the way to find its events.
func byTags(f eventlog.Filter) bool { return len(f.Tags) > 0 && f.Source == "" && f.StreamID == "" }

// findEvents returns the events from a number on that the filter matches: up to limit,
// or until they are larger than a page. It has looked at all events before the number through.
func findEvents(ctx context.Context, r driver.Reader, key int64, f eventlog.Filter, from uint64, limit int) (found []eventlog.Recorded, through uint64, err error) {
	size := 0
	for from <= countersign.MaxInteger {
		var page []schema.EventRow
		var more bool
		rest := f
		if byTags(f) {
			page, more, err = taggedEvents(ctx, r, key, f.Tags, from, limit)
		} else {
			var w accessPath
			var places []eventlog.Event
			w, places, rest = choose(f)
			page, more, err = readAccessPath(ctx, r, w.page, key, places, from, limit)
		}
		if err != nil {
			return nil, 0, err
		}
		if rest.Empty() {
			found = slices.Grow(found, len(page))
		}
		for _, row := range page {
			if size += row.Size(); rest.Matches(&row.Event) {
				found = append(found, row.Recorded)
			}
		}
		if !more || len(page) == 0 {
			break
		}
		from = page[len(page)-1].Number + 1
		if len(found) >= limit || size > eventlog.MaxPageBytes && len(found) > 0 {
			return found, from, nil
		}
	}
	return found, math.MaxUint64, nil
}

// readAccessPath also reports whether there can be more rows.
func readAccessPath(ctx context.Context, r driver.Reader, q *table.Query[schema.EventRow], key int64, places []eventlog.Event, from uint64, limit int) ([]schema.EventRow, bool, error) {
	read := q.Find()
	read.Limit = limit
	for _, place := range places {
		read.Add(schema.EventRow{Sequence: key, Recorded: eventlog.Recorded{Number: from - 1, Event: place}}) // below 0 is -1
	}
	err := r.Read(ctx, &read.Read)
	return read.Rows(), read.Cut() || read.Found.Len() == limit, err
}

// taggedEvents returns the first events from a number on that have one of the tags, and whether
// there can be more.
func taggedEvents(ctx context.Context, r driver.Reader, key int64, tags []eventlog.Tag, from uint64, limit int) ([]schema.EventRow, bool, error) {
	numbers, err := readTags(ctx, r, tagged, key, tags, from, limit)
	if err != nil {
		return nil, false, err
	}
	events := eventByNumber.Find()
	for _, n := range numbers {
		events.Add(schema.EventRow{Sequence: key, Recorded: eventlog.Recorded{Number: n}})
	}
	err = r.Read(ctx, &events.Read)
	return events.Rows(), events.Cut() || len(numbers) == limit, err
}

func readTags(ctx context.Context, r driver.Reader, q *table.Query[schema.TagRow], key int64, tags []eventlog.Tag, from uint64, limit int) ([]uint64, error) {
	read := q.Find()
	read.Limit = limit * len(tags) // an event can have them all
	for _, t := range tags {
		read.Add(schema.TagRow{Sequence: key, Tag: []byte(eventrules.TagKey(t)), Number: from - 1})
	}
	err := r.Read(ctx, &read.Read)
	var numbers []uint64
	for row := range read.Each {
		if len(numbers) == 0 || numbers[len(numbers)-1] != row.Number {
			numbers = append(numbers, row.Number)
		}
	}
	return numbers[:min(limit, len(numbers))], err
}

// highestEvent returns the highest number, from a number on, that the filter matches.
// next is the sequence's next number.
func highestEvent(ctx context.Context, r driver.Reader, key int64, next uint64, f eventlog.Filter, from uint64) (uint64, bool, error) {
	if from >= next {
		return 0, false, nil
	}
	if f.Empty() {
		return next - 1, true, nil // numbers have no gaps
	}
	if byTags(f) {
		return highestTagged(ctx, r, key, f, from)
	}
	w, places, rest := choose(f)
	q, limit := w.highest, 1
	if !rest.Empty() {
		q, limit = w.compare, 16
	}
	for ; ; limit *= 16 {
		page, _, err := readAccessPath(ctx, r, q, key, places, from, limit)
		if err != nil {
			return 0, false, err
		}
		for _, row := range page {
			if rest.Matches(&row.Event) {
				return row.Number, true, nil
			}
		}
		if len(page) < limit {
			return 0, false, nil
		}
	}
}

func highestTagged(ctx context.Context, r driver.Reader, key int64, f eventlog.Filter, from uint64) (uint64, bool, error) {
	for limit := 1; ; limit *= 16 {
		numbers, err := readTags(ctx, r, lastTagged, key, f.Tags, from, limit)
		if err != nil || len(numbers) == 0 {
			return 0, false, err
		}
		events := eventToCompare.Find()
		for _, n := range numbers {
			events.Add(schema.EventRow{Sequence: key, Recorded: eventlog.Recorded{Number: n}})
		}
		if err := r.Read(ctx, &events.Read); err != nil {
			return 0, false, err
		}
		for row := range events.Each {
			if f.Matches(&row.Event) {
				return row.Number, true, nil
			}
		}
		if len(numbers) < limit {
			return 0, false, nil
		}
	}
}

// ReadEvents implements [eventlog.Store].
func (e *Events) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Page{}, err
	}
	req.Sequence = req.Sequence.Named()
	req.Limit = cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	if req.Sequence == Feed {
		if err := e.list(ctx); err != nil {
			return eventlog.Page{}, err
		}
	}
	var found []eventlog.Recorded
	var through uint64
	row, err := e.view(ctx, req.Sequence, func(r driver.Reader, key int64) (err error) {
		if through = math.MaxUint64; req.Sequence == Feed {
			found, err = findMoves(ctx, r, req.Filter, req.From, req.Limit+1)
			return err
		}
		found, through, err = findEvents(ctx, r, key, req.Filter, req.From, req.Limit+1)
		return err
	})
	if err != nil {
		return eventlog.Page{}, err
	}
	if err := eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, row.Tail()); err != nil {
		return eventlog.Page{}, err
	}
	// Later reads of a long search may have found what was appended since the first one.
	end := row.Next
	if req.Before > 0 {
		end = min(end, req.Before)
	}
	if i := slices.IndexFunc(found, func(r eventlog.Recorded) bool { return r.Number >= end }); i >= 0 {
		found = found[:i]
	}
	page := eventrules.NewPage(req, found, row.Next)
	if err := e.sealer.OpenEvents(ctx, page.Events); err != nil {
		return eventlog.Page{}, err
	}
	page.Tail, page.Incarnation = row.Next, row.Tail().Incarnation
	if page.End && through < end {
		page.Next, page.End = through, false
	}
	return page, nil
}

// ReadTail implements [eventlog.Store].
func (e *Events) ReadTail(ctx context.Context, req eventlog.ReadTail) (eventlog.Tail, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Tail{}, err
	}
	req.Sequence = req.Sequence.Named()
	if req.Sequence == Feed {
		if err := e.list(ctx); err != nil {
			return eventlog.Tail{}, err
		}
		return e.tailOfFeed(ctx, req.Filter)
	}
	for {
		var tail eventlog.Tail
		row, err := e.view(ctx, req.Sequence, func(r driver.Reader, key int64) (err error) {
			if !req.Filter.Empty() {
				tail.Last, tail.Found, err = highestEvent(ctx, r, key, math.MaxUint64, req.Filter, 0)
			}
			return err
		})
		if err != nil || row.Next == 0 {
			return eventlog.Tail{}, err
		}
		tail.Next, tail.Incarnation = row.Next, row.Tail().Incarnation
		if req.Filter.Empty() {
			tail.Last, tail.Found = row.Next-1, true // numbers have no gaps
		}
		if !tail.Found || tail.Last < tail.Next { // else it was appended during the search
			return tail, nil
		}
	}
}

// view reads a sequence's row, and calls read with its key. The first read of that is of
// the same state as the row. If there is no such sequence, the row is the zero value.
func (e *Events) view(ctx context.Context, name eventlog.Sequence, read func(r driver.Reader, key int64) error) (schema.SequenceRow, error) {
	key, known := txn.RecallKey(e.rows, schema.LockSequence, schema.SequenceRow{Sequence: name})
	for {
		root := schema.SequenceByName.Find(schema.SequenceRow{Sequence: name})
		r := &readerWith{Reader: e.db, first: &root.Read}
		if known {
			if err := read(r, key); err != nil {
				return schema.SequenceRow{}, err
			}
		}
		if err := r.Read(ctx); err != nil {
			return schema.SequenceRow{}, err
		}
		found := root.Rows()
		if len(found) == 0 {
			return schema.SequenceRow{}, nil
		}
		if known && found[0].Key == key {
			return found[0], nil
		}
		txn.Remember(e.rows, root)
		key, known = found[0].Key, true
	}
}

// A readerWith adds a read to the first call.
type readerWith struct {
	driver.Reader
	first *driver.Read
}

func (r *readerWith) Read(ctx context.Context, reads ...*driver.Read) error {
	if r.first != nil {
		reads = append([]*driver.Read{r.first}, reads...)
		r.first = nil
	}
	if len(reads) == 0 {
		return nil
	}
	return r.Reader.Read(ctx, reads...)
}

// findReceipts returns the receipts of occurrences, of one effect or of all.
func (e *Events) findReceipts(ctx context.Context, req receipt.ListReceipts, effect string) ([]receipt.Receipt, error) {
	read := schema.EffectReceiptsOf.Find()
	if effect != "" {
		read = effectReceiptByKey.Find()
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(req.Occurrences))) {
		read.Add(receipt.Receipt{Key: receipt.Key{Namespace: req.Namespace, Occurrence: id, Effect: effect}})
	}
	drop := schema.PropertyByName.Find()
	if e.maxDeletes > 0 {
		drop.Add(schema.PropertyRow{Name: erasure.NamespaceProperty(req.Namespace)})
	}
	if err := e.db.Read(ctx, &read.Read, &drop.Read); err != nil {
		return nil, err
	}
	if drop.Found.Len() > 0 {
		return nil, errDropUnfinished(req.Namespace)
	}
	all := read.Rows()
	return all, e.sealer.OpenReceipts(ctx, all)
}
