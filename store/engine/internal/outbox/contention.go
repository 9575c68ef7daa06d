package outbox

import "sync/atomic"

const (
	extraRowsStep = 64
	maxExtraRows  = 1024
)

// contention widens the page from which a claim chooses its owners, while other relays keep taking them first.
//
// All relays read the oldest marks, and those stay until a claim commits, several round trips later. With pages of a fixed size,
// a whole fleet could lease only one page in that time, however many relays it has. A relay without competitors keeps its small
// page, which is cheaper and closer to the order of the commits.
//
// The zero value is ready to use. It is safe for concurrent use: a lost update only delays the adjustment.
type contention struct{ extraRows atomic.Int64 }

// pageSize returns how many rows a claim for some owners reads at first.
func (c *contention) pageSize(owners int) int { return 4*owners + 16 + int(c.extraRows.Load()) }

// note adjusts the page after a claim's transaction. It grows quickly and shrinks slowly, so that most claims don't collide.
func (c *contention) note(hasCollided bool) {
	extra := c.extraRows.Load()
	if hasCollided {
		c.extraRows.Store(min(2*extra+extraRowsStep, maxExtraRows))
	} else {
		c.extraRows.Store(extra * 7 / 8)
	}
}

// hasCollided reports whether most candidates were locked, or leased to other relays.
func (c *effectClaim) hasCollided(found []candidate) bool {
	lost := len(c.skipped)
	for _, lease := range c.leases {
		if lease.At.After(c.now) && lease.Relay != "" && lease.Relay != c.request.Relay {
			lost++
		}
	}
	return 2*lost > len(found)
}
