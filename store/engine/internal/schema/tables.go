package schema

import "github.com/countersign/countersign/store/driver"

// Tables returns all tables, in the order of an export.
func Tables() []*driver.Table {
	return []*driver.Table{
		&OwnerTable.Table, &HistoryTable.Table, &SnapshotTable.Table, &InboxTable.Table, &OutboxTable.Table, &ReceiptTable.Table,
		&EventStoreTable.Table, &DefinitionTable.Table, &SequenceTable.Table, &EventTable.Table, &TagTable.Table, &ClaimTable.Table,
		&EffectReceiptTable.Table, &ObserverTable.Table, &PartitionTable.Table, &SkipTable.Table, &AnswerTable.Table,
		&TriggerTable.Table, &QueueTable.Table, &QueueTriggerTable.Table, &OccurrenceTable.Table, &IDTable.Table, &ScheduleTable.Table,
		&MarkTable.Table, &RelayLeaseTable.Table, &ParkedTable.Table, &PropertyTable.Table, &CheckpointTable.Table, &LatestTable.Table,
		&EvidenceTable.Table, &RefusedTable.Table, &ClosingTable.Table, &ActTable.Table, &KeyTable.Table,
	}
}
