package schema

import (
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Tables returns all tables, in the order of an export.
func Tables() []*driver.Table { return slices.Clone(tables) }

var tables = withPartitions([]*driver.Table{
	&OwnerTable.Table, &HistoryTable.Table, &SnapshotTable.Table, &InboxTable.Table, &OutboxTable.Table, &ReceiptTable.Table,
	&EventStoreTable.Table, &DefinitionTable.Table, &SequenceTable.Table, &EventTable.Table, &TagTable.Table, &ClaimTable.Table,
	&EffectReceiptTable.Table, &ObserverTable.Table, &PartitionTable.Table, &SkipTable.Table, &AnswerTable.Table,
	&TriggerTable.Table, &QueueTable.Table, &QueueTriggerTable.Table, &OccurrenceTable.Table, &IDTable.Table, &ScheduleTable.Table,
	&TimerTable.Table, &ParkedTable.Table, &PropertyTable.Table, &CheckpointTable.Table, &LatestTable.Table,
	&EvidenceTable.Table, &RefusedTable.Table, &ClosingTable.Table, &ActTable.Table, &KeyTable.Table,
	&PagedTable.Table, &PageTable.Table, &UniqueKeyTable.Table,
	&LetterTable.Table, &LetterPartTable.Table, &FailureTable.Table,
	&LimitTable.Table, &LimitedTriggerTable.Table, &LimitKeyTable.Table, &NewJobTable.Table, &LabelTable.Table,
	&MessageIDTable.Table,
})

// Children are the tables whose rows begin with the key of a parent, by the name of the parent's table. An unfinished
// erasure stores a position in these lists.
var Children = map[string][]*driver.Table{
	OwnerTable.Name: {
		&OutboxTable.Table, &HistoryTable.Table, &SnapshotTable.Table, &InboxTable.Table,
		&ReceiptTable.Table, &LatestTable.Table,
		&ParkedTable.Table, &ParkedTable.Table, // the first is in the position that relay_leases had
	},
	SequenceTable.Name: {&EventTable.Table, &TagTable.Table, &ClaimTable.Table},
	ObserverTable.Name: {&PartitionTable.Table, &SkipTable.Table},
	QueueTable.Name:    {&OccurrenceTable.Table, &IDTable.Table, &ScheduleTable.Table, &QueueTriggerTable.Table, &UniqueKeyTable.Table},
}

// withPartitions declares the partitions of all tables, and returns them.
//
// What a request writes must be in one partition: see [driver.Partition]. On a sharded database this is stored format.
//
// The unit of sequences and queues is the namespace. A receipt is unique among all sequences of its namespace, and
// commits with an append to any of them, or with a step of a job. The tables that are not named here are common.
func withPartitions(tables []*driver.Table) []*driver.Table {
	table.PartitionBy(&AnswerTable.Table, "handler message_id")
	AnswerTable.Partition.EmptyIsCommon = true // see PrunedRow
	table.PartitionBy(&MessageIDTable.Table, "handler message_id")
	table.PartitionBy(&FailureTable.Table, "handler message_id")

	table.PartitionBy(&EvidenceTable.Table, "message_key")
	table.PartitionBy(&RefusedTable.Table, "message_key")
	table.PartitionBy(&LetterTable.Table, "message_key")
	table.PartitionBy(&LetterPartTable.Table, "message_key")

	table.PartitionBy(&OwnerTable.Table, "owner_id")
	table.PartitionBy(&CheckpointTable.Table, "owner_id")
	table.PartitionBy(&PagedTable.Table, "owner_id")
	table.PartitionBy(&PageTable.Table, "owner_id")
	ClosingTable.Partition = driver.Partition{Parent: &OwnerTable.Table}
	TimerTable.Partition = driver.Partition{Parent: &OwnerTable.Table, ParentKey: table.Positions(&TimerTable.Table, "owner_key")[0]}
	FormerMarkTable.Partition = TimerTable.Partition
	FormerLeaseTable.Partition = driver.Partition{Parent: &OwnerTable.Table}

	table.PartitionBy(&SequenceTable.Table, "event_store namespace")
	table.PartitionBy(&EffectReceiptTable.Table, "event_store namespace")
	table.PartitionBy(&ObserverTable.Table, "event_store namespace")
	table.PartitionBy(&QueueTable.Table, "event_store namespace")

	// The labels of jobs and answers are with their records. Those of the other kinds are not, because these have only
	// one name.
	table.PartitionBy(&LabelTable.Table, "key_a key_b")

	for _, parent := range tables {
		for _, child := range Children[parent.Name] {
			child.Partition = driver.Partition{Parent: parent}
		}
	}
	return tables
}
