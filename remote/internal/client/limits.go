package client

import (
	"context"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// An older server refuses the fields of named limits, so none of them is ever ignored. But each worker with typed jobs has Limits,
// if only to say that its kinds have none. Those empty lists are not sent to such a server.

// fitLimits prepares a claim for a server that may lack named limits. A worker's run has asked for the capabilities before, and does
// not ask again for each claim.
func (c *Conn) fitLimits(ctx context.Context, m *pb.ClaimOccurrencesRequest, isOfWorker bool) error {
	if len(m.Limits) == 0 || c.isOffered(Limits) {
		return nil
	}
	if !isOfWorker || usesLimits(m) {
		if _, err := c.ReadCapabilities(ctx); err != nil || c.isOffered(Limits) {
			return err
		}
	}
	return dropLimits(m)
}

// dropLimits removes the empty lists of a claim. It fails if there are others, because the jobs would run without their limits.
func dropLimits(m *pb.ClaimOccurrencesRequest) error {
	if usesLimits(m) {
		return lackOfLimits()
	}
	m.Limits = nil
	return nil
}

func usesLimits(m *pb.ClaimOccurrencesRequest) bool {
	for _, list := range m.GetLimits() {
		if len(list.GetItems()) > 0 {
			return true
		}
	}
	return false
}

// noteBegun follows a claim that has succeeded. Only the runs of workers are remembered, because nothing says when other claims end.
func (c *Conn) noteBegun(worker attendantKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, isRunning := c.attendants[worker]; isRunning {
		c.begun[worker] = true
	}
}

func (c *Conn) hasBegun(worker attendantKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.begun[worker]
}

// ExplainLackOfLimits takes the error of a request that has a field of named limits. An older server calls that request malformed,
// for which a consumer would reject its message for good.
func ExplainLackOfLimits(err error) error {
	if wire.IsUnknownField(err) {
		return lackOfLimits()
	}
	return err
}

func lackOfLimits() error {
	return &store.UnsupportedError{Capability: "named limits at this server: upgrade all servers before you use them"}
}
