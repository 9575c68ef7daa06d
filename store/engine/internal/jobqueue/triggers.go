package jobqueue

import (
	"errors"

	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/trigger"
)

// A TriggerKey names a registered trigger.
type TriggerKey struct{ EventStore, ID string }

// A CompiledTrigger is the newest revision of a trigger that this process has seen.
type CompiledTrigger struct {
	Revision uint32
	Schema   *jsonschema.Schema

	// ProvisionalText is the schema's text if it was read in a user's transaction, and else "". Even one that commits may have
	// undone the revision with a savepoint, and its number can go to another schema. So each use must compare the text.
	ProvisionalText string
}

// IsProvisional reports whether the trigger was read in a user's transaction.
func (t CompiledTrigger) IsProvisional() bool { return t.ProvisionalText != "" }

// Matches reports whether t was compiled from the stored revision. Both are zero if the trigger is not registered.
func (t CompiledTrigger) Matches(stored trigger.Definition) bool {
	return t.Revision == stored.Revision && (!t.IsProvisional() || t.ProvisionalText == string(stored.Schema))
}

// ErrTriggerChanged says that a record was checked with an older revision of its trigger.
var ErrTriggerChanged = errors.New("engine: a trigger has changed")
