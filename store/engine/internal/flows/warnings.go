package flows

import (
	"github.com/countersign/countersign/internal/flowstore"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
)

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
