// Package wording has the words and formats that package ops, its model and the command share.
package wording

import (
	"fmt"
	"time"
)

// The audit log's names for acts that are not an ops.Action.
const (
	ConfigureAction       = "configure" // a ConfigureTrigger that neither pauses nor resumes
	DropAction            = "drop"      // of an observer
	RepairRetentionAction = "repair-retention"
)

// Plural returns a number with its noun, as in "2 attempts".
func Plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// PluralOrMore is [Plural] for a number that can be a lower bound, as in "at least 2 attempts".
func PluralOrMore(n int, what string, mayBeMore bool) string {
	if mayBeMore {
		return "at least " + Plural(n, what)
	}
	return Plural(n, what)
}

// FormatTime returns a time as notes and verdicts have it.
func FormatTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }

// UnknownTenant is the warning of an erasure that has found neither a namespace nor a record.
const UnknownTenant = "The store has no records of this tenant. If you have expected some, check its name and its event store."

// These sentences are parts of notes and verdicts. Package digest moves them, or leaves them out where they repeat.
const (
	CallInDoubt   = "Nobody knows whether this call of a job has happened."
	JobInDoubt    = "Nobody knows whether one of its calls has happened."
	EffectInDoubt = "Nobody knows whether its effect has happened."
	SearchIsCut   = "Not all records that belong to it were looked at."
)
