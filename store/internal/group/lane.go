package group

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
)

// A Lane is a class of transactions that can count on a share of a [SlotQueue].
type Lane int

const (
	// LibraryLane has the library's own transactions, such as claims, completions and the batches of group commit.
	LibraryLane Lane = iota
	// RunnerLane has the transactions in which jobs, flows, consumers, observers, projections and relays run a user's
	// code, and those that this code begins. Each runner limits their number.
	RunnerLane
	// RequestLane has all other transactions with a user's code. The library doesn't limit their number.
	RequestLane

	laneCount
)

// LaneOf returns the lane of a transaction that runs a user's code.
func LaneOf(ctx context.Context) Lane {
	if caller := handlertx.CallerOf(ctx); caller.IsLeased || caller.Waits != nil {
		return RunnerLane
	}
	return RequestLane
}

const (
	// laneShare is the part of the slots' time that each lane can count on.
	laneShare = 0.2

	// shareMemory is for how long a lane can save up its share, and how long an old excess counts against it.
	shareMemory = 100 * time.Millisecond
)

// A laneUsage tells whether a lane has lately had less than its share. It is a token bucket whose unit is one slot for
// one second. The bucket fills at the rate of the share, and drains by one for each slot that the lane holds. So a
// transaction counts while it runs, which matters if there are many slots and the transactions are long.
type laneUsage struct {
	share     float64 // in slots
	held      int     // the slots that the lane has now
	balance   float64 // at updatedAt; negative if the lane has had more than its share
	updatedAt time.Time
}

// update brings the balance up to now. Call it before held changes.
func (u *laneUsage) update(now time.Time) {
	elapsed := max(now.Sub(u.updatedAt), 0).Seconds() // a test can use one store with two clocks
	u.balance = min(u.balance+elapsed*(u.share-float64(u.held)), u.maxBalance())
	u.updatedAt = now
}

func (u *laneUsage) maxBalance() float64 { return u.share * shareMemory.Seconds() }

// acquire counts a slot. It also forgives the lane's older excess: a lane that is in debt only gets slots by the
// order of arrival, and must not lose its share for long because it has used a database that nobody else wanted.
func (u *laneUsage) acquire(now time.Time) {
	u.update(now)
	u.balance = max(u.balance, -u.maxBalance())
	u.held++
}

func (u *laneUsage) release(now time.Time) {
	u.update(now)
	u.held--
}

func (u *laneUsage) isBelowShare(now time.Time) bool {
	u.update(now)
	return u.balance > 0
}
