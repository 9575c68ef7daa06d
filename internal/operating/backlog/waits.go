package backlog

import "github.com/countersign/countersign/internal/jobwait"

// WaitCounts is ops.WaitCounts. Both are aliases of one unnamed type, so that a [Place] can be converted.
type WaitCounts = struct {
	Due              int `json:"due,omitzero"`
	Scheduled        int `json:"scheduled,omitzero"`
	Retrying         int `json:"retrying,omitzero"`
	Sleeping         int `json:"sleeping,omitzero"`
	AwaitingSignal   int `json:"awaiting_signal,omitzero"`
	AwaitingChildren int `json:"awaiting_children,omitzero"`
	InDoubt          int `json:"in_doubt,omitzero"`
	Held             int `json:"held,omitzero"`
	RateLimited      int `json:"rate_limited,omitzero"`
	BehindOrderKey   int `json:"behind_order_key,omitzero"`
}

// fieldsOf returns the field of each reason.
func fieldsOf(c *WaitCounts) map[jobwait.Wait]*int {
	return map[jobwait.Wait]*int{
		jobwait.Due:         &c.Due,
		jobwait.Scheduled:   &c.Scheduled,
		jobwait.Retrying:    &c.Retrying,
		jobwait.Sleeping:    &c.Sleeping,
		jobwait.Signal:      &c.AwaitingSignal,
		jobwait.Children:    &c.AwaitingChildren,
		jobwait.InDoubt:     &c.InDoubt,
		jobwait.Held:        &c.Held,
		jobwait.RateLimited: &c.RateLimited,
		jobwait.Ordered:     &c.BehindOrderKey,
	}
}

// ByWait returns the counts by the names of their reasons. It has all reasons.
func ByWait(c WaitCounts) map[jobwait.Wait]int {
	byWait := map[jobwait.Wait]int{}
	for wait, count := range fieldsOf(&c) {
		byWait[wait] = *count
	}
	return byWait
}

// AddWaits returns the sum of both.
func AddWaits(c WaitCounts, more map[jobwait.Wait]int) WaitCounts {
	for wait, count := range fieldsOf(&c) {
		*count += more[wait]
	}
	return c
}
