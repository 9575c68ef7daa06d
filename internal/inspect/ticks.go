package inspect

import "github.com/countersign/countersign"

// A ScheduleName names a schedule, and the trigger of its jobs.
type ScheduleName struct {
	Scope       countersign.Scope
	ID, Trigger string
}
