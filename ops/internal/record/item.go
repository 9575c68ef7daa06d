package ops

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
)

// The states of lists that are not those of another package.
const (
	stateActive      = "active"
	stateDeadlocked  = "deadlocked"
	stateFailing     = "failing"
	stateHeld        = "held"
	stateParked      = "parked"
	statePaused      = "paused"
	statePending     = "pending"
	stateQuarantined = "quarantined"
	stateRefused     = "refused"
	stateRetrying    = "retrying"
	stateUnread      = "unread"
	stateWaiting     = "waiting"
)

// stateErased is the state of a record after [Erase].
const stateErased = "erased"

// mark returns an [Item].Seen for what a decision depends on.
func mark(state, version string) string { return digest.Of("countersign/seen/v1", state, version)[:8] }

func (i *Item) addNote(note string) { i.Note = strings.TrimSpace(i.Note + " " + note) }

// distinct returns the first item of each subject.
func distinct(items []Item) []Item {
	seen := make(map[countersign.Subject]bool, len(items))
	return slices.DeleteFunc(slices.Clone(items), func(i Item) bool {
		isRepeated := seen[i.Subject]
		seen[i.Subject] = true
		return isRepeated
	})
}

// ownIDs returns the ids that the application has given to a record.
func ownIDs(i Item) []string {
	kind, names, err := i.Subject.Parse()
	if err != nil {
		return nil
	}
	last := names[len(names)-1]
	switch kind {
	case countersign.JobSubject:
		return []string{strings.TrimPrefix(i.Title, inspect.Label(i.Name)+" ")}
	case countersign.EffectSubject: // the id of an effect is mostly a word that all owners use
		if reserved.IsOwner(names[0]) {
			return []string{reserved.KeyOf(names[0])}
		}
		return names[:1]
	case countersign.DeliverySubject:
		return []string{strings.TrimPrefix(last, gateOf(last)+":")}
	}
	return []string{last}
}

// isSetting reports whether an item is a job kind or a schedule. Many records that have nothing else in common share one.
func isSetting(i Item) bool {
	kind := kindOf(i.Subject)
	return kind == countersign.TriggerSubject || kind == countersign.ScheduleSubject
}

// isSent reports whether an item is a message of relay.Send, or the owner that carries such messages.
func isSent(i Item) bool {
	kind, names, err := i.Subject.Parse()
	return err == nil && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject) && reserved.IsOwner(names[0])
}

func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }
