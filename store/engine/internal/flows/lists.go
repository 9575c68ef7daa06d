package flows

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	entriesAfter = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "effect")
	listedJob    = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase idempotency_id ended_at acts"))
)

// A ListRange is the part of a list with the flows of a trigger whose jobs have greater numbers than After.
type ListRange struct {
	List    flowstore.List
	Scope   countersign.Scope
	Queue   int64
	Trigger string
	After   uint64
}

// Listed is a flow in a list.
type Listed struct {
	List  flowstore.List
	Scope countersign.Scope
	Job   schema.OccurrenceRow // with the columns queue_key, number, trigger_id, phase, idempotency_id, ended_at and acts

	Signals int               // in the list of flows with unread signals
	Warning flowstore.Warning // in the list of warnings
}

// A listing is the progress of [ReadLists] in one range.
type listing struct {
	ListRange
	found []Listed
}

// after returns the look-up for the next entries.
func (l *listing) after() receipt.Receipt {
	return receipt.Receipt{Key: l.List.Key(l.Scope, l.Trigger, l.After+1, "")}
}

// add adds the flow of an entry, unless an older release has left the entry behind. Verify reports a damaged one.
func (l *listing) add(entry receipt.Receipt, job schema.OccurrenceRow) {
	flow := Listed{List: l.List, Scope: l.Scope, Job: job}
	switch {
	case l.List == flowstore.ListOfUnread && job.Phase < schema.Pruned:
		content, _ := flowstore.DecodeUnreadEntry(entry)
		flow.Signals = content.Signals
	case l.List == flowstore.ListOfWarnings && slices.Contains(jobqueue.Unfinished, job.Phase):
		flow.Warning, _ = flowstore.DecodeAs[flowstore.Warning](entry)
	default:
		return
	}
	l.found = append(l.found, flow)
}

// ReadLists returns the first limit flows of each range, in the order of their numbers. All ranges share their reads. It reads no
// other flows, and nothing for triggers that are not those of flows.
func ReadLists(ctx context.Context, db driver.Reader, ranges []ListRange, limit int) ([]Listed, error) {
	var listings []*listing
	for _, r := range ranges {
		if jobstep.IsFlow(r.Trigger) {
			listings = append(listings, &listing{ListRange: r})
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
	var all []Listed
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
		if exists && row.ToItem(l.Scope).ID == job && len(l.found) < limit {
			l.add(entry, row)
		}
	}
	for _, l := range listings {
		if counts[l] == entries.Limit && len(l.found) < limit {
			unfinished = append(unfinished, l)
		}
	}
	return unfinished, nil
}

// rangeOf returns what the keys of all entries of a list and a trigger have in common.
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
	ranges := make([]ListRange, len(view.Triggers))
	for i, t := range view.Triggers {
		ranges[i] = ListRange{List: flowstore.ListOfUnread, Scope: view.Scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger}
	}
	found, err := ReadLists(ctx, s.handle.DB, ranges, math.MaxInt)
	var all []flowstore.Unread
	for _, u := range found {
		name, _ := jobstep.FlowName(u.Job.Trigger)
		all = append(all, flowstore.Unread{Flow: flowstore.Ref{Scope: u.Scope, Name: name, ID: u.Job.IdempotencyID}, Signals: u.Signals})
	}
	return all, err
}

// A flow is in the list of warnings while its round is large, or while it continues again and again without waiting. The head says
// how it is listed, so most requests write no entry.

// WarningEntry returns a receipt with nothing but the key of a flow's entry.
func WarningEntry(job queuerules.Item) receipt.Receipt {
	return receipt.Receipt{Key: flowstore.ListOfWarnings.Key(job.Scope, job.Trigger, job.Number, job.ID)}
}

// ListEntries returns the keys of all entries that a flow can have in lists.
func ListEntries(job queuerules.Item) []receipt.Receipt {
	return []receipt.Receipt{UnreadEntry(job), WarningEntry(job)}
}

// warning needs the flow's round.
func (f *openFlow) warning() flowstore.Warning {
	return flowstore.Warning{
		IsLarge: f.head.Size(f.round).IsLarge(),
		IsIdle:  f.round.Idle >= flowstore.ManyIdleRounds && !f.head.HasWaited,
	}
}

// changeWarning lists a flow with a warning, or takes it off the list if that is zero.
func (b *batch) changeWarning(f *openFlow, w flowstore.Warning) {
	if w != f.head.Warning {
		b.writeWarning(f, w)
	}
}

// writeWarning is changeWarning that does not trust the head, from which release 1d212f7b can have dropped the warning.
func (b *batch) writeWarning(f *openFlow, w flowstore.Warning) {
	b.changeHead(f).Warning = w
	if w == (flowstore.Warning{}) {
		b.deleteReceipt(f, WarningEntry(f.job).Key)
	} else {
		putReceipt(b, f, WarningEntry(f.job).Key, &w)
	}
}
