package inspect

import (
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// Undos says what a flow owes, if it has not come to its own end.
type Undos struct {
	IsUndoing bool     // it is cancelled or being undone
	Steps     []string // see [flowstore.History.NotUndone]; nil if the history is damaged
}

// UndosOf looks at the receipts of a flow's job.
func UndosOf(receipts []receipt.Receipt) (u Undos) {
	for _, r := range receipts {
		if kind, _, _ := jobstep.Parse(r.Key.Effect); kind == jobstep.FlowHead {
			head, damage := flowstore.DecodeHead(r)
			u.IsUndoing = damage == nil && head.IsUndoing()
		}
	}
	if history, damage := flowstore.Decode(receipts); damage == nil && history.End == nil {
		u.Steps = history.NotUndone()
	}
	return u
}
