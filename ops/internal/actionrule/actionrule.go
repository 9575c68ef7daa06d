// Package actionrule says what an action means for an item. The previews of the console and the command use the same rules as
// ops.DoAll, so that they announce what it does.
package actionrule

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops/model"
)

// TriesAgain reports whether an action leads to another attempt at a flow's step.
func TriesAgain(a model.Action) bool { return a == model.Retry || a == model.Run }

// RisksOldStep reports whether an action tries a step again whose key may be forgotten.
func RisksOldStep(i model.Item, a model.Action) bool {
	return (i.OldStep.Name != "" && TriesAgain(a)) || (len(i.OldDescendants) > 0 && a == model.Retry)
}

// IsUnfinishedFlow relies on the one action that each such flow offers.
func IsUnfinishedFlow(i model.Item) bool { return slices.Contains(i.Actions, model.Abort) }

// DeletesSignals reports whether an action deletes a flow's overlooked signals. A flow that has ended keeps them.
func DeletesSignals(i model.Item, a model.Action) bool {
	return a == model.Dismiss && IsUnfinishedFlow(i)
}

// ReopensDelivery reports whether an action on a kind of records gives a gate's message new attempts.
func ReopensDelivery(kind string, a model.Action) bool {
	return a == model.Retry && kind == countersign.DeliverySubject
}

// ReopensByReplay reports whether an action replays a dead letter whose message a gate has given up.
func ReopensByReplay(i model.Item, a model.Action) bool { return a == model.Replay && i.ReplayReopens }

// CompensationWarning belongs in each preview of such a replay.
const CompensationWarning = "Your application may have compensated for the failed message, or may have sent it again under a new key. " +
	"Check that first, or a customer can be charged twice."

// PossibleUndoWarning stands in for the UndoWarning of a flow whose history was not read.
const PossibleUndoWarning = "A flow is not undone if an irreversible step is under way and succeeds, " +
	"and a held flow can stay held."

// ReopenWarning belongs in each preview of a retry that reopens a delivery.
const ReopenWarning = CompensationWarning +
	" A retry only reopens the record: afterwards, replay its dead letter, send the message again, or retry its job."

// NewTenantsNote says what a pause or a resume of all tenants does to so many job kinds, or is empty.
func NewTenantsNote(a model.Action, kinds int) string {
	switch {
	case kinds == 0:
		return ""
	case a == model.Pause:
		return "The pause also holds for each tenant that gets its first such job later, until any resume of that kind."
	}
	return "This also ends the pause for new tenants."
}

// NeedsStateFilter reports whether a bulk action takes an item only if its filter names a state. A flow that needs attention without
// being held may be running well, and one cancellation frees a whole deadlock. A job in doubt needs a decision about its call first.
// The kind of a flow is taken like any other job kind.
func NeedsStateFilter(i model.Item, a model.Action) bool {
	isJob := strings.HasPrefix(string(i.Subject), countersign.JobSubject+"/")
	return isJob && (i.Flow != "" || i.Wait == string(jobwait.InDoubt)) && i.State != string(jobwait.Held) && a != model.Dismiss
}

// MustBeNamed reports whether an item offers an action only to an operator who has chosen that very record. Skipping
// all outbox messages takes the parked ones, because those that wait for a retry usually arrive after the outage.
func MustBeNamed(i model.Item, a model.Action) bool {
	isEffect := strings.HasPrefix(string(i.Subject), countersign.EffectSubject+"/")
	return a == model.Skip && isEffect && i.State == "pending" && slices.Contains(i.Actions, a)
}

// MustBeNamedNote says why a bulk action has left such an item out.
const MustBeNamedNote = "It waits for a retry, and skipping many takes only parked messages. To give it up, skip it by its name."

// RestoreOrder puts the records of each order key or outbox key into that key's order, if the action is a retry. A list
// has them in the order of their last failures, so a record that was tried alone comes after its successors. The
// records of a key only swap places with each other.
//
// Other actions keep the order of the list. If the first waiting job of a key were always cancelled first, a worker
// could begin the second one before its turn to be cancelled.
func RestoreOrder(a model.Action, items []model.Item) {
	if a != model.Retry {
		return
	}
	// Two queues can have the same order key. Sorting their jobs together still gives each queue its own order.
	type key struct{ kind, name string }
	indexes := map[key][]int{}
	for n, i := range items {
		if i.OrderKey != "" {
			kind, _, _ := strings.Cut(string(i.Subject), "/")
			k := key{kind, i.OrderKey}
			indexes[k] = append(indexes[k], n)
		}
	}
	for _, ofKey := range indexes {
		sorted := make([]model.Item, len(ofKey))
		for n, index := range ofKey {
			sorted[n] = items[index]
		}
		slices.SortStableFunc(sorted, compareInKey)
		for n, index := range ofKey {
			items[index] = sorted[n]
		}
	}
}

// compareInKey orders the outbox messages of one commit by their ids, as a relay does. Subjects have those ids escaped,
// which changes their order.
func compareInKey(a, b model.Item) int {
	if a.Position != b.Position {
		return cmp.Compare(a.Position, b.Position)
	}
	_, namesOfA, _ := a.Subject.Parse()
	_, namesOfB, _ := b.Subject.Parse()
	return slices.Compare(namesOfA, namesOfB)
}
