package schema

import (
	"slices"

	"github.com/countersign/countersign/store/driver"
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

// Children are the tables whose rows begin with the key of a parent, by the name of the parent's table. An unfinished erasure stores
// a position in these lists.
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
