package schema

import "github.com/countersign/countersign/store/driver"

// What a request writes must be in one partition: see [driver.Partition]. On a sharded database this is stored format.
//
// The unit of sequences and queues is the namespace. A receipt is unique among all sequences of its namespace, and commits with an
// append to any of them, or with a step of a job. The tables that this file does not name are common.
func init() {
	AnswerTable.PartitionBy("handler message_id")
	AnswerTable.Partition.EmptyIsCommon = true // see PrunedRow
	FailureTable.PartitionBy("handler message_id")

	EvidenceTable.PartitionBy("message_key")
	RefusedTable.PartitionBy("message_key")
	LetterTable.PartitionBy("message_key")
	LetterPartTable.PartitionBy("message_key")

	OwnerTable.PartitionBy("owner_id")
	CheckpointTable.PartitionBy("owner_id")
	PagedTable.PartitionBy("owner_id")
	PageTable.PartitionBy("owner_id")
	ClosingTable.Partition = driver.Partition{Parent: &OwnerTable.Table}
	MarkTable.Partition = driver.Partition{Parent: &OwnerTable.Table, ParentKey: MarkTable.Positions("owner_key")[0]}

	SequenceTable.PartitionBy("event_store namespace")
	EffectReceiptTable.PartitionBy("event_store namespace")
	ObserverTable.PartitionBy("event_store namespace")
	QueueTable.PartitionBy("event_store namespace")

	for _, parent := range tables {
		for _, child := range Children[parent.Name] {
			child.Partition = driver.Partition{Parent: parent}
		}
	}
}
