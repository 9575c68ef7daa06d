package record

import (
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/model"
)

// The states of lists that are not those of another package.
const (
	StateAbandoned   = "abandoned"
	StateActive      = "active"
	StateDeadlocked  = "deadlocked"
	StateFailing     = "failing"
	StateHeld        = "held"
	StateParked      = "parked"
	StatePaused      = "paused"
	StatePending     = "pending"
	StateQuarantined = "quarantined"
	StateRefused     = "refused"
	StateRetrying    = "retrying"
	StateRunning     = "running"
	StateUnread      = "unread"
	StateWaiting     = "waiting"
	StateWarned      = "warned"
)

// StateErased is the state of a record after [model.Erase].
const StateErased = "erased"

// Mark returns an [model.Item].Seen for what a decision depends on.
func Mark(state, version string) string { return digest.Of("countersign/seen/v1", state, version)[:8] }

// AddNote appends a sentence to the note.
func AddNote(i *model.Item, note string) { i.Note = strings.TrimSpace(i.Note + " " + note) }

// Distinct returns the first item of each subject.
func Distinct(items []model.Item) []model.Item {
	seen := make(map[countersign.Subject]bool, len(items))
	return slices.DeleteFunc(slices.Clone(items), func(i model.Item) bool {
		isRepeated := seen[i.Subject]
		seen[i.Subject] = true
		return isRepeated
	})
}

// OwnIDs returns the ids that the application has given to a record.
func OwnIDs(i model.Item) []string {
	kind, names, err := i.Subject.Parse()
	if err != nil {
		return nil
	}
	last := names[len(names)-1]
	switch kind {
	case countersign.JobSubject:
		if _, _, isChild := jobstep.ParseChildID(i.OwnID); isChild { // the library has chosen its id
			return nil
		}
		return []string{i.OwnID}
	case countersign.EffectSubject: // the id of an effect is mostly a word that all owners use
		if reserved.IsOwner(names[0]) {
			return []string{reserved.KeyOf(names[0])}
		}
		return names[:1]
	case countersign.DeliverySubject:
		if deadletter.IsOfNewJob(last) {
			return []string{i.OwnID}
		}
		return []string{strings.TrimPrefix(last, GateOf(last)+":")}
	}
	return []string{last}
}

// IsSetting reports whether an item is a job kind or a schedule. Many records that have nothing else in common share one.
func IsSetting(i model.Item) bool {
	kind := KindOf(i.Subject)
	return kind == countersign.TriggerSubject || kind == countersign.ScheduleSubject
}

// IsSent reports whether an item is a message of relay.Send, or the owner that carries such messages.
func IsSent(i model.Item) bool {
	kind, names, err := i.Subject.Parse()
	return err == nil && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject) && reserved.IsOwner(names[0])
}
