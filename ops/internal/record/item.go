package record

import (
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/reserved"
)

// An Action is an ops.Action.
type Action string

// The actions have the names and the values of those of package ops.
const (
	Retry       Action = "retry"
	Skip        Action = "skip"
	Cancel      Action = "cancel"
	Found       Action = "found"
	Absent      Action = "absent"
	GiveUp      Action = "give_up"
	Pause       Action = "pause"
	Resume      Action = "resume"
	Close       Action = "close"
	Erase       Action = "erase"
	Run         Action = "run"
	Undo        Action = "undo"
	Abort       Action = "abort"
	GiveOutcome Action = "outcome"
	Dismiss     Action = "dismiss"
	Signal      Action = "signal"
	Keep        Action = "keep"
	Replay      Action = "replay"
	Withdraw    Action = "withdraw"
)

// An Item is a record as it is now: see ops.Item.
type Item struct {
	Subject      countersign.Subject
	Title        string
	State        string
	Since        time.Time
	Error        string
	Note         string
	Actions      []Action
	Seen         string
	Name         string
	Tenant       string
	Cause        countersign.Subject
	Attempts     int
	MoreAttempts bool
	Due          time.Time
	Wait         string
	Limit        countersign.Subject
	LimitedUntil time.Time
	Flow         string
	WaitsFor     string
	IsDeadlocked bool
	OldStep      OpenStep
	Unread       int
	Warning      string

	IsOriginUnknown bool
	IsDuplicate     bool

	OwnID            string
	IsAbandoned      bool
	HasStoppedComing bool
	IsProvisional    bool
	LastRunAt        time.Time
	LastRunState     string
}

// An OpenStep is an ops.OpenStep.
type OpenStep struct {
	Name       string
	IsUndo     bool
	Round      int
	NeedsError bool
}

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

// StateErased is the state of a record after [Erase].
const StateErased = "erased"

// Mark returns an [Item].Seen for what a decision depends on.
func Mark(state, version string) string { return digest.Of("countersign/seen/v1", state, version)[:8] }

// AddNote appends a sentence to the note.
func AddNote(i *Item, note string) { i.Note = strings.TrimSpace(i.Note + " " + note) }

// Distinct returns the first item of each subject.
func Distinct(items []Item) []Item {
	seen := make(map[countersign.Subject]bool, len(items))
	return slices.DeleteFunc(slices.Clone(items), func(i Item) bool {
		isRepeated := seen[i.Subject]
		seen[i.Subject] = true
		return isRepeated
	})
}

// OwnIDs returns the ids that the application has given to a record.
func OwnIDs(i Item) []string {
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
func IsSetting(i Item) bool {
	kind := KindOf(i.Subject)
	return kind == countersign.TriggerSubject || kind == countersign.ScheduleSubject
}

// IsSent reports whether an item is a message of relay.Send, or the owner that carries such messages.
func IsSent(i Item) bool {
	kind, names, err := i.Subject.Parse()
	return err == nil && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject) && reserved.IsOwner(names[0])
}
