package history

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	receiptsAfter    = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "effect")
	receiptKeysAfter = table.With(receiptsAfter, table.Show("event_store namespace occurrence effect"))
)

// The pages of [ReadNames] grow, because most jobs have few steps, and the last page has receipts of other kinds.
const (
	shortestPageOfNames = 16
	longestPageOfNames  = 4_096
)

// namesAtOnce is the most rows that one read of [ReadNames] can return.
const namesAtOnce = 100_000

// HeadKey returns the key of the receipt that holds a flow's head.
func HeadKey(scope countersign.Scope, job string) receipt.Key {
	return jobstep.Key(scope, job, jobstep.FlowHead, flowstore.HeadName)
}

// FirstOfHead returns the wait in the head of a waiting flow with this epoch, if that is a First. Otherwise it returns nil.
func FirstOfHead(r receipt.Receipt, epoch uint64) *flowstore.Waiting {
	head, _ := flowstore.DecodeHead(r) // a damaged flow is held
	if head.Wait == nil || !head.Wait.IsFirst || head.Wait.Epoch != epoch {
		return nil
	}
	return head.Wait
}

// ReadRounds returns the current rounds of some flows, by their ids. One that is in its first round has the zero value.
func ReadRounds(ctx context.Context, db driver.Reader, flows []occurrence.ReadOccurrence) (map[string]flowstore.Round, error) {
	if len(flows) == 0 {
		return nil, nil
	}
	read := table.Find(jobqueue.ReceiptByKey)
	for _, flow := range flows {
		read.Add(receipt.Receipt{Key: jobstep.Key(flow.Scope, flow.ID, jobstep.FlowRound, flowstore.HeadName)})
	}
	err := db.Read(ctx, &read.Read)
	rounds := map[string]flowstore.Round{}
	for r := range read.Each {
		rounds[r.Key.Occurrence], _ = flowstore.DecodeAs[flowstore.Round](r) // a damaged flow is held
	}
	return rounds, err
}

// StartOfRound returns the key after which the steps of a round and of all later ones are. The head and the round follow them.
func StartOfRound(flow occurrence.ReadOccurrence, round int) receipt.Key {
	return jobstep.Key(flow.Scope, flow.ID, jobstep.FlowStep, flowstore.StepKey(round, ""))
}

// ReadNames returns the names in the keys of the receipts of one kind, by the ids of their jobs. starts has one key of each job, after
// which it begins. It reads no further page once it has most names.
func ReadNames(ctx context.Context, db driver.Reader, kind jobstep.Kind, starts []receipt.Key, most int) (map[string][]string, error) {
	names := map[string][]string{}
	for limit := shortestPageOfNames; len(starts) > 0 && most > 0; limit = min(4*limit, longestPageOfNames) {
		var next []receipt.Key
		for some := range slices.Chunk(starts, namesAtOnce/limit) {
			if most <= 0 {
				break
			}
			read := table.Find(receiptKeysAfter)
			read.Limit = limit
			for _, start := range some {
				read.Add(receipt.Receipt{Key: start})
			}
			if err := db.Read(ctx, &read.Read); err != nil {
				return nil, err
			}
			found := map[string]int{}
			for r := range read.Each {
				own, name, _ := jobstep.Parse(r.Key.Effect)
				if own != kind {
					continue
				}
				most--
				names[r.Key.Occurrence] = append(names[r.Key.Occurrence], name)
				found[r.Key.Occurrence]++
				if found[r.Key.Occurrence] == limit {
					next = append(next, r.Key)
				}
			}
		}
		starts = next
	}
	return names, nil
}
