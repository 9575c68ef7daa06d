package maintenance

import (
	"math"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/limits"
)

// A Task says when the steps of a sweep or a repair are due.
type Task struct {
	delay    time.Duration // before the first step of a process
	interval time.Duration // from the end of a round to the next step
	isEager  bool          // the first round has no pauses while there is nothing else to do
}

const never = time.Duration(math.MaxInt64)

var (
	// giveUps finds the quarantined jobs that still need their compensation.
	giveUps = Task{interval: time.Minute, isEager: true}

	// definitions applies the options that a deployment has changed to idle queues.
	definitions = Task{delay: time.Second, interval: never, isEager: true}

	// unusedKeys deletes the keys of named limits that have had no job for a while.
	unusedKeys = Task{delay: time.Second, interval: limits.KeptFor / 2}

	// lateTimes looks for jobs that were written while the clock was ahead. A process that ends within the delay could not wait for
	// their repair, so it reads nothing.
	lateTimes = Task{delay: occurrence.MaxLease, interval: 24 * time.Hour}

	// Schedules looks at all schedules of a large scope.
	Schedules = Task{interval: time.Minute, isEager: true}

	// clockRepair corrects the times of jobs or of the outbox. It has no pauses, and runs only on demand: see [ClockRepair].
	clockRepair = Task{}
)
