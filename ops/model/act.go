package model

import (
	"cmp"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/wording"
)

// An Act is an entry of the audit log as operators read it.
type Act struct {
	At       time.Time           `json:"at"`
	Operator string              `json:"operator"`
	Action   string              `json:"action"`
	Subject  countersign.Subject `json:"subject"`
	Reason   string              `json:"reason"`

	// Title names the record with your own id, as in "call charge of checkout order-4711". Only ops.ListActs sets it.
	Title string `json:"title,omitzero"`

	// IsGone says that the record was erased, or is an outbox message that is no longer stored. Only ops.ListActs sets
	// it.
	IsGone bool `json:"gone,omitzero"`
}

// deeds say what an operator has done with a record.
var deeds = map[Action]string{
	Retry: "retried it", Skip: "skipped it", Cancel: "cancelled it", Run: "made it due", Undo: "cancelled it with undoing",
	Found: "confirmed that it has happened", Absent: "confirmed that it has not happened", GiveUp: "gave it up",
	Pause: "paused it", Resume: "resumed it", Close: "closed it", Erase: "erased it", GiveOutcome: "gave one of its steps an outcome",
	Replay: "marked it for replay", Withdraw: "withdrew its replay",
	Keep: "kept it out of an erasure", Dismiss: "dismissed its unread signals", Signal: "sent it a signal",
	"acknowledging": "dismissed it", // the ledger names the act on a confirmed delivery after its last step

	wording.DropAction: "dropped it", wording.ConfigureAction: "changed its limits", wording.RepairRetentionAction: "lowered the watermarks that were in the future",
}

// String says who has done what, when and why, as in `ann retried it at 2026-03-01 09:30:00 UTC: the server is back`.
func (a Act) String() string {
	deed := cmp.Or(deeds[Action(a.Action)], "changed it ("+a.Action+")")
	kind, _, _ := a.Subject.Parse()
	isMarked := kind != countersign.PartitionSubject && !inspect.IsNewJob(a.Subject) // for a consumer
	if Action(a.Action) == Replay && !isMarked {
		deed = "replayed it"
	}
	text := fmt.Sprintf("%s %s at %s", a.Operator, deed, wording.FormatTime(a.At))
	if a.Reason == "" {
		return text
	}
	return text + ": " + a.Reason
}
