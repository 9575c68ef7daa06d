package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
)

type (
	partsFunc func(ctx context.Context, l *look, f Filter) ([]part, error)
	countFunc func(ctx context.Context, l *look, f Filter, t tally) error
)

// A lister makes the parts of the list of one kind, and counts its records.
type lister struct {
	kind      string
	hasTenant bool
	parts     partsFunc
	count     countFunc
}

// listers are in the order of a list of all kinds.
var listers = []lister{
	{countersign.JobSubject, true, jobParts, countJobs},
	{countersign.EffectSubject, false, effectParts, countEffects},
	{countersign.PartitionSubject, true, partitionParts, countPartitions},
	{countersign.DeliverySubject, false, deliveryParts, countDeliveries},
	{countersign.ScheduleSubject, true, scheduleParts, countItems(scheduleParts)},
	{countersign.TriggerSubject, true, triggerParts, countItems(triggerParts)},
}

var statesOfKinds = map[string][]string{
	countersign.JobSubject:       jobStates(),
	countersign.EffectSubject:    {stateParked, stateRetrying, statePending},
	countersign.PartitionSubject: {stateQuarantined, stateRetrying},
	countersign.DeliverySubject:  {string(ack.EffectIndeterminate), string(ack.TerminalFailure), string(ack.EffectConfirmed), stateRefused, stateWaiting, stateFailing, stateDeadLetter},
	countersign.ScheduleSubject:  {stateActive, stateFailing},
	countersign.TriggerSubject:   {stateActive, statePaused},
}

// jobStates has newer states after older ones, so that these keep their positions.
func jobStates() []string {
	states := []string{stateWaiting, "claimed", "completed", stateQuarantined, "cancelled", stateHeld, stateFailed}
	states = append(states, slices.DeleteFunc(waitStates(), func(state string) bool { return state == stateHeld })...)
	return append(states, stateDeadlocked, stateUnread)
}

// waitStates returns the states that are reasons for which jobs wait.
func waitStates() (states []string) {
	for _, reason := range jobwait.All() {
		states = append(states, string(reason))
	}
	return states
}

// isUnfinishedState reports whether the jobs of a state wait or run.
func isUnfinishedState(state occurrence.State) bool {
	return state == occurrence.Waiting || state == occurrence.InProgress || state == stateDeadlocked || slices.Contains(jobwait.All(), jobwait.Wait(state))
}

func partsOf(ctx context.Context, l *look, f Filter) (all []part, err error) {
	for _, k := range listers {
		if (f.Kind != "" && f.Kind != k.kind) || (f.Tenant != "" && !k.hasTenant) {
			continue
		}
		some, err := k.parts(ctx, l, f)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}
