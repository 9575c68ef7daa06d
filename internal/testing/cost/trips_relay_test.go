package cost_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A relayedOwner gets its commits from hosts in turns, and has a relay in another process.
type relayedOwner struct {
	*testing.T
	deployment deployment
	hosts      []*process
	relay      *process
	position   int
}

// commit adds an effect, and returns the round trips of that. meanwhile runs after the host has last seen the owner.
func (o *relayedOwner) commit(kind string, meanwhile func()) int {
	host := o.hosts[o.position%len(o.hosts)]
	if len(o.hosts) > 1 && o.position > 0 {
		require.NoError(o, errorOf(host.LoadOwner(o.Context(), durable.LoadOwner{Owner: account, Parts: &durable.Parts{}})))
	}
	meanwhile()
	c := commitOf(account, o.position, o.position+1)
	c.Effects[0].Kind = kind
	o.position++
	return host.tripsOf(func() { require.NoError(o, errorOf(host.CommitOwner(o.Context(), c))) })
}

func (o *relayedOwner) claim(kind string, owners int) []relay.Claimed {
	claimed, err := o.relay.ClaimEffects(o.Context(), relay.ClaimEffects{Relay: "relay", Kinds: []string{kind}})
	require.NoError(o, err)
	require.Len(o, claimed, owners)
	return claimed
}

func (o *relayedOwner) settle(req relay.SettleEffects) {
	require.NoError(o, errorOf(o.relay.SettleEffects(o.Context(), req)))
}

// commitInEachState returns the round trips of the dearest commit. It leaves the owner idle.
func (o *relayedOwner) commitInEachState() int {
	var mail relay.Claimed
	idle := o.commit("mail", func() {})
	due := o.commit("sms", func() {})
	leased := o.commit("sms", func() { mail = o.claim("mail", 1)[0] })
	o.claim("mail", 0)
	failed := o.commit("sms", func() {
		o.settle(relay.SettleEffects{Lease: mail.Lease, Failed: mail.Publications[0].Effect.ID, Error: "down"})
	})
	o.claim("mail", 0)

	o.deployment.Advance(time.Minute)
	o.claim("sms", 0)
	mail = o.claim("mail", 1)[0]
	assert.Equal(o, 2, mail.Publications[0].Attempt)
	o.settle(published(mail))
	sms := o.claim("sms", 1)[0]
	assert.Len(o, sms.Publications, 3)

	settled := o.commit("mail", func() { o.settle(published(sms)) })
	o.settle(published(o.claim("mail", 1)[0]))
	return max(idle, due, leased, failed, settled)
}

// Relays write the rows of owners. A commit needs no read for that, keeps their leases, and queues an idle owner.
func TestRoundTripsOfACommitBesideARelayOfAnotherProcess(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		for name, hosts := range map[string]int{"one host": 1, "two hosts": 2} {
			t.Run(name, func(t *testing.T) {
				d := newDeployment(t)
				o := &relayedOwner{T: t, deployment: d, relay: d.Open()}
				for range hosts {
					o.hosts = append(o.hosts, d.Open())
				}
				want := map[string]int{"postgres": 1, "mongo": 2}[d.backend]
				assert.Equal(t, want, fewestTrips(8, want, o.commitInEachState))
			})
		}
	})
}

// Due keys and leased keys both fill the page of a relay for all kinds, which must then look behind it for other kinds.
func TestClaimForAllKindsTakesNoMoreRoundTripsBehindAFullPage(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		d := newDeployment(t)
		b := batchBench{T: t, process: d.Open(), deployment: d}
		claimNew := func(kinds ...string) int {
			return fewestTrips(4, 0, func() int {
				b.send(newKeys(1))
				return b.tripsOf(func() {
					claimed, err := b.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "relay", Kinds: kinds})
					require.NoError(t, err)
					require.Len(t, claimed, 1)
				})
			})
		}
		b.send(newKeys(2 * manyKeys))
		b.claimMessages(2 * manyKeys)
		assert.Equal(t, claimNew("orders.placed"), claimNew(), "leased keys")
		b.send(newKeys(2 * manyKeys))
		assert.Equal(t, claimNew("orders.placed"), claimNew(), "due keys")
	})
}
