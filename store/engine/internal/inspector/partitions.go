package inspector

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	partitionsAfter = table.NewQuery(schema.PartitionTable, "observer_key", "source")
	partitionOf     = table.NewQuery(schema.PartitionTable, "observer_key source", "")
	skipsOf         = table.NewQuery(schema.SkipTable, "observer_key source", "")
)

// ReadPartitions implements [inspect.Reader].
func (in *inspector) ReadPartitions(ctx context.Context, reqs []eventlog.ReadPartitions) (map[eventlog.ObserverKey][]eventlog.Partition, error) {
	if len(reqs) == 0 {
		return nil, nil
	}
	observers := table.Find(schema.ObserverByName)
	after := map[eventlog.ObserverKey]string{}
	for _, req := range reqs {
		observers.Add(schema.ObserverRow{State: eventlog.ObserverState{Key: req.Key}})
		after[req.Key] = req.After
	}
	if err := in.db.Read(ctx, &observers.Read); err != nil {
		return nil, err
	}
	source := reqs[0].Source
	partitions := table.Find(partitionsAfter)
	switch {
	case reqs[0].Skipped:
		partitions = table.Find(skipsOf)
	case source != "":
		partitions = table.Find(partitionOf)
	}
	partitions.Limit = reqs[0].Limit
	keys := map[int64]eventlog.ObserverKey{}
	for row := range observers.Each {
		keys[row.Key] = row.State.Key
		place := eventlog.Partition{Source: source}
		if source == "" {
			place.Source = after[row.State.Key]
		}
		partitions.Add(schema.PartitionRow{Observer: row.Key, Partition: place})
	}
	if err := in.db.Read(ctx, &partitions.Read); err != nil {
		return nil, err
	}
	found := map[eventlog.ObserverKey][]eventlog.Partition{}
	for row := range partitions.Each {
		key := keys[row.Observer]
		found[key] = append(found[key], row.Partition)
	}
	return found, nil
}
