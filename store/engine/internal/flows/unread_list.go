package flows

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	entriesAfter = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "effect")
	listedJob    = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase idempotency_id ended_at"))
)

// UnreadOf names the flows of a trigger whose jobs have greater numbers than After.
type UnreadOf struct {
	Scope   countersign.Scope
	Queue   int64
	Trigger string
	After   uint64
}

// Unread is a flow with unread signals.
type Unread struct {
	Scope   countersign.Scope
	Job     schema.OccurrenceRow // with the columns queue_key, number, trigger_id, phase, idempotency_id and ended_at
	Signals int
}

// A listing is the progress of [ListUnread] in one trigger.
type listing struct {
	UnreadOf
	found []Unread
}

// after returns the look-up for the next entries.
func (l *listing) after() receipt.Receipt {
	return receipt.Receipt{Key: flowstore.ListOfUnread.Key(l.Scope, l.Trigger, l.After+1, "")}
}

// ListUnread returns the flows with unread signals that are neither dismissed nor pruned. It returns the first limit of
// each trigger, in the order of their numbers. It reads no other flows, and nothing for triggers that are not those of flows.
func ListUnread(ctx context.Context, db driver.Reader, triggers []UnreadOf, limit int) ([]Unread, error) {
	var listings []*listing
	for _, t := range triggers {
		if jobstep.IsFlow(t.Trigger) {
			listings = append(listings, &listing{UnreadOf: t})
		}
	}
	for some := range slices.Chunk(listings, table.PageRows) {
		for len(some) > 0 && limit > 0 {
			var err error
			if some, err = readEntries(ctx, db, some, limit); err != nil {
				return nil, err
			}
		}
	}
	var all []Unread
	for _, l := range listings {
		all = append(all, l.found...)
	}
	return all, nil
}

// readEntries reads a page of each listing, and returns those that need another one.
func readEntries(ctx context.Context, db driver.Reader, listings []*listing, limit int) (unfinished []*listing, err error) {
	entries := table.Find(entriesAfter)
	entries.Limit = min(limit, table.PageRows) // of each look-up
	byRange := map[receipt.Key]*listing{}
	for _, l := range listings {
		entries.Add(l.after())
		byRange[rangeOf(l.after())] = l
	}
	if err := db.Read(ctx, &entries.Read); err != nil || entries.Found.Len() == 0 {
		return nil, err
	}
	jobs := table.Find(listedJob)
	for entry := range entries.Each {
		number, _, _ := flowstore.ParseEntryKey(entry.Key)
		jobs.Add(schema.OccurrenceRowAt(byRange[rangeOf(entry)].Queue, number))
	}
	if err := db.Read(ctx, &jobs.Read); err != nil {
		return nil, err
	}
	rows := map[jobqueue.JobKey]schema.OccurrenceRow{}
	for row := range jobs.Each {
		rows[jobqueue.KeyOf(row)] = row
	}
	counts := map[*listing]int{}
	for entry := range entries.Each {
		l := byRange[rangeOf(entry)]
		number, job, isEntry := flowstore.ParseEntryKey(entry.Key)
		if !isEntry {
			continue
		}
		counts[l]++
		l.After = max(l.After, number)
		row, exists := rows[jobqueue.JobKey{Queue: l.Queue, Number: number}]
		isStale := !exists || row.Phase > schema.Pruned || row.ToItem(l.Scope).ID != job
		if !isStale && len(l.found) < limit {
			content, _ := flowstore.DecodeUnreadEntry(entry) // Verify reports a damaged one
			l.found = append(l.found, Unread{Scope: l.Scope, Job: row, Signals: content.Signals})
		}
	}
	for _, l := range listings {
		if counts[l] == entries.Limit && len(l.found) < limit {
			unfinished = append(unfinished, l)
		}
	}
	return unfinished, nil
}

// rangeOf returns what the keys of all entries of a trigger have in common.
func rangeOf(entry receipt.Receipt) receipt.Key {
	return receipt.Key{Namespace: entry.Key.Namespace, Occurrence: entry.Key.Occurrence}
}

// ListUnread implements [flowstore.Store].
func (s *flowStore) ListUnread(ctx context.Context, scope countersign.Scope) ([]flowstore.Unread, error) {
	if err := txn.CheckCall(ctx, false, nil); err != nil {
		return nil, err
	}
	view, err := jobqueue.ReadAll(ctx, s.handle.DB, scope)
	if err != nil {
		return nil, err
	}
	triggers := make([]UnreadOf, len(view.Triggers))
	for i, t := range view.Triggers {
		triggers[i] = UnreadOf{Scope: view.Scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger}
	}
	found, err := ListUnread(ctx, s.handle.DB, triggers, math.MaxInt)
	var all []flowstore.Unread
	for _, u := range found {
		name, _ := jobstep.FlowName(u.Job.Trigger)
		all = append(all, flowstore.Unread{Flow: flowstore.Ref{Scope: u.Scope, Name: name, ID: u.Job.IdempotencyID}, Signals: u.Signals})
	}
	return all, err
}
