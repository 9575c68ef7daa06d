package events

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An accessPath is an index along which events are found. Of a filter that names several things,
// the index is used that finds the fewest events as a rule, and the other things are
// compared with what it finds.
type accessPath struct {
	page    *table.Query[schema.EventRow] // whole events, in order
	highest *table.Query[schema.EventRow] // the last numbers
	compare *table.Query[schema.EventRow] // the last events, with what a filter looks at
}

func newAccessPath(column string) accessPath {
	merged := table.NewQuery(schema.EventTable, "sequence_key "+column, "number", table.Merged)
	last := table.With(merged, table.Reversed)
	return accessPath{
		page:    table.With(merged, table.MaxBytes(eventlog.MaxPageBytes), table.Confirmed),
		highest: table.With(last, table.Show("number")),
		compare: table.With(last, table.Show(compared)),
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

	tagged         = table.NewQuery(schema.TagTable, "sequence_key tag", "number", table.Merged)
	lastTagged     = table.With(tagged, table.Reversed)
	eventByNumber  = table.NewQuery(schema.EventTable, "sequence_key number", "", table.MaxBytes(eventlog.MaxPageBytes), table.Confirmed)
	eventToCompare = table.NewQuery(schema.EventTable, "sequence_key number", "", table.Show(compared))
)

// chooseAccessPath returns the access path for a filter, the places on it to begin at, and what is left to
// compare.
func chooseAccessPath(f eventlog.Filter) (path accessPath, places []eventlog.Event, rest eventlog.Filter) {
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

// byTags reports whether the events of a filter are found by its tags.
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
			var path accessPath
			var places []eventlog.Event
			path, places, rest = chooseAccessPath(f)
			page, more, err = readAccessPath(ctx, r, path.page, key, places, from, limit)
		}
		if err != nil {
			return nil, 0, err
		}
		if rest.Empty() {
			found = slices.Grow(found, len(page))
		}
		for _, row := range page {
			size += row.Size()
			if rest.Matches(&row.Event) {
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
	read := table.Find(q)
	read.Limit = limit
	for _, place := range places {
		read.Add(schema.EventRow{Sequence: key, Recorded: eventlog.Recorded{Number: from - 1, Event: place}}) // below 0 is -1
	}
	err := r.Read(ctx, &read.Read)
	return read.Rows(), read.Read.Cut() || read.Found.Len() == limit, err
}

// taggedEvents returns the first events from a number on that have one of the tags, and whether
// there can be more.
func taggedEvents(ctx context.Context, r driver.Reader, key int64, tags []eventlog.Tag, from uint64, limit int) ([]schema.EventRow, bool, error) {
	numbers, err := readTags(ctx, r, tagged, key, tags, from, limit)
	if err != nil {
		return nil, false, err
	}
	events := table.Find(eventByNumber)
	for _, n := range numbers {
		events.Add(schema.EventRow{Sequence: key, Recorded: eventlog.Recorded{Number: n}})
	}
	err = r.Read(ctx, &events.Read)
	return events.Rows(), events.Read.Cut() || len(numbers) == limit, err
}

func readTags(ctx context.Context, r driver.Reader, q *table.Query[schema.TagRow], key int64, tags []eventlog.Tag, from uint64, limit int) ([]uint64, error) {
	read := table.Find(q)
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
	path, places, rest := chooseAccessPath(f)
	q := path.highest
	limit := 1
	if !rest.Empty() {
		q = path.compare
		limit = 16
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
		events := table.Find(eventToCompare)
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
