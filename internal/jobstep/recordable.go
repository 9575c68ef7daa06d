package jobstep

import (
	"strings"

	"github.com/countersign/countersign"
)

// GiveUpSuffix ends the trigger of the compensations of another one.
const GiveUpSuffix = ":give-up"

// CheckRecordable returns a [*countersign.MalformedError] for the name of a job that only the store may record. It guards the ways
// in for other programs.
func CheckRecordable(trigger, id string) error {
	if _, _, isChild := ParseChildID(id); isChild {
		return &countersign.MalformedError{Field: "idempotency id", Reason: "is that of a flow's child: choose another one"}
	}
	if strings.HasSuffix(trigger, GiveUpSuffix) || IsCleanUp(trigger) {
		return &countersign.MalformedError{Field: "trigger", Reason: "is that of compensations, which only the store records: choose another name"}
	}
	return nil
}
