package engine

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
)

// A way is an index along which events are found. Of a filter that names several things,
// the index is used that finds the fewest events as a rule, and the other things are
// compared with what it finds.
type way struct {
	page    *query[eventRow] // whole events, in order
	highest *query[eventRow] // the last numbers
	compare *query[eventRow] // the last events, with what a filter looks at
}

func newWay(column string) way {
	merged := eventTable.query("sequence_key "+column, "number").with(func(q *driver.Query) { q.Merged = true })
	last := merged.descending()
	return way{
		page:    merged.with(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes }).confirmed(),
		highest: last.show("number"),
		compare: last.show(compared),
	}
}

const compared = "number type source source_type stream_type stream_id subject tags"

var (
	allEvents    = newWay("")
	bySource     = newWay("source")
	byStreamID   = newWay("stream_id")
	byType       = newWay("type")
	byStreamType = newWay("stream_type")
	bySourceType = newWay("source_type")

	tagged         = tagTable.query("sequence_key tag", "number").with(func(q *driver.Query) { q.Merged = true })
	lastTagged     = tagged.descending()
	eventByNumber  = eventTable.query("sequence_key number", "").with(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes }).confirmed()
	eventToCompare = eventTable.query("sequence_key number", "").show(compared)
)

// choose returns the way for a filter, the places on it to begin at, and what is left to
// compare.
func choose(f eventlog.Filter) (w way, places []eventlog.Event, rest eventlog.Filter) {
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
		var page []eventRow
		var more bool
		rest := f
		if byTags(f) {
			page, more, err = taggedEvents(ctx, r, key, f.Tags, from, limit)
		} else {
			var w way
			var places []eventlog.Event
			w, places, rest = choose(f)
			page, more, err = readWay(ctx, r, w.page, key, places, from, limit)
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

// readWay also reports whether there can be more rows.
func readWay(ctx context.Context, r driver.Reader, q *query[eventRow], key int64, places []eventlog.Event, from uint64, limit int) ([]eventRow, bool, error) {
	read := q.find()
	read.Limit = limit
	for _, place := range places {
		read.add(eventRow{key, eventlog.Recorded{Number: from - 1, Event: place}}) // below 0 is -1
	}
	err := r.Read(ctx, &read.Read)
	return read.rows(), read.Cut() || read.Found.Len() == limit, err
}

// taggedEvents returns the first events from a number on that have one of the tags, and whether
// there can be more.
func taggedEvents(ctx context.Context, r driver.Reader, key int64, tags []eventlog.Tag, from uint64, limit int) ([]eventRow, bool, error) {
	numbers, err := readTags(ctx, r, tagged, key, tags, from, limit)
	if err != nil {
		return nil, false, err
	}
	events := eventByNumber.find()
	for _, n := range numbers {
		events.add(eventRow{key, eventlog.Recorded{Number: n}})
	}
	err = r.Read(ctx, &events.Read)
	return events.rows(), events.Cut() || len(numbers) == limit, err
}

func readTags(ctx context.Context, r driver.Reader, q *query[tagRow], key int64, tags []eventlog.Tag, from uint64, limit int) ([]uint64, error) {
	read := q.find()
	read.Limit = limit * len(tags) // an event can have them all
	for _, t := range tags {
		read.add(tagRow{key, []byte(eventrules.TagKey(t)), from - 1})
	}
	err := r.Read(ctx, &read.Read)
	var numbers []uint64
	for row := range read.each {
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
		page, _, err := readWay(ctx, r, q, key, places, from, limit)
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
		events := eventToCompare.find()
		for _, n := range numbers {
			events.add(eventRow{key, eventlog.Recorded{Number: n}})
		}
		if err := r.Read(ctx, &events.Read); err != nil {
			return 0, false, err
		}
		for row := range events.each {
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
	if req.Sequence == feed {
		if err := e.list(ctx); err != nil {
			return eventlog.Page{}, err
		}
	}
	var found []eventlog.Recorded
	var through uint64
	row, err := e.view(ctx, req.Sequence, func(r driver.Reader, key int64) (err error) {
		if through = math.MaxUint64; req.Sequence == feed {
			found, err = findMoves(ctx, r, req.Filter, req.From, req.Limit+1)
			return err
		}
		found, through, err = findEvents(ctx, r, key, req.Filter, req.From, req.Limit+1)
		return err
	})
	if err != nil {
		return eventlog.Page{}, err
	}
	if err := eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, row.tail()); err != nil {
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
	if err := e.sealer.openEvents(ctx, page.Events); err != nil {
		return eventlog.Page{}, err
	}
	page.Tail, page.Incarnation = row.Next, row.tail().Incarnation
	if page.End && through < end {
		page.Next, page.End = through, false
	}
	return page, nil
}

// tail returns the end of the sequence. Its incarnation is the key, because a sequence that is
// created again has another one.
func (r sequenceRow) tail() eventlog.Tail {
	return eventlog.Tail{Next: r.Next, Incarnation: uint64(r.Key)}
}

// ReadTail implements [eventlog.Store].
func (e *Events) ReadTail(ctx context.Context, req eventlog.ReadTail) (eventlog.Tail, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Tail{}, err
	}
	req.Sequence = req.Sequence.Named()
	if req.Sequence == feed {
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
		tail.Next, tail.Incarnation = row.Next, row.tail().Incarnation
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
func (e *Events) view(ctx context.Context, name eventlog.Sequence, read func(r driver.Reader, key int64) error) (sequenceRow, error) {
	key, known := recallKey(e.roots, lockSequence, sequenceRow{Sequence: name})
	for {
		root := sequenceByName.find(sequenceRow{Sequence: name})
		r := &readerWith{Reader: e.db, first: &root.Read}
		if known {
			if err := read(r, key); err != nil {
				return sequenceRow{}, err
			}
		}
		if err := r.Read(ctx); err != nil {
			return sequenceRow{}, err
		}
		found := root.rows()
		if len(found) == 0 {
			return sequenceRow{}, nil
		}
		if known && found[0].Key == key {
			return found[0], nil
		}
		remember(e.roots, root)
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
	read := effectReceiptsOf.find()
	if effect != "" {
		read = effectReceiptByKey.find()
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(req.Occurrences))) {
		read.add(receipt.Receipt{Key: receipt.Key{Namespace: req.Namespace, Occurrence: id, Effect: effect}})
	}
	drop := storeByName.find()
	if e.maxDeletes > 0 {
		drop.add(storeRow{Name: namespaceErasure(req.Namespace)})
	}
	if err := e.db.Read(ctx, &read.Read, &drop.Read); err != nil {
		return nil, err
	}
	if drop.Found.Len() > 0 {
		return nil, errDropUnfinished(req.Namespace)
	}
	all := read.rows()
	return all, e.sealer.openReceipts(ctx, all)
}
