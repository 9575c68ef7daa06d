package snippets_test

import (
	"context"
	"encoding/base64"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// eraseHotel erases the guests of a tenant, and then the tenant. Call it until it is complete, and delete your list of guests last.
func eraseHotel(ctx context.Context, db store.Backend, d ops.Decision, hotel countersign.Namespace, guests []string) (isComplete bool, leftAlone []ops.ErasureRecord, err error) {
	isComplete = true
	for _, guest := range guests {
		person, err := ops.EraseDataSubject(ctx, db, d, guest, nil)
		if err != nil {
			return false, nil, err
		}
		isComplete = isComplete && person.IsComplete
		leftAlone = append(leftAlone, person.LeftAlone...)
	}
	tenant, err := ops.EraseTenant(ctx, db, d, hotel, nil) // it also ends the tenant's work that a guest waits for
	return isComplete && tenant.IsComplete, append(leftAlone, tenant.LeftAlone...), err
}

type guestBooked struct{ Guest, Address string }

func newGuestBookings() durable.Machine[int, guestBooked, guestBooked] {
	bookings := durable.Machine[int, guestBooked, guestBooked]{
		Version: 1,
		Apply:   func(n int, _ guestBooked) int { return n + 1 },
		Decide: func(_ int, e guestBooked) (durable.Decision[guestBooked], error) {
			effects := []durable.EffectRequest{{Kind: "confirm", Payload: e}, {Kind: "remind", Payload: e, NotBefore: time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)}}
			return durable.Decision[guestBooked]{Events: []guestBooked{e}, Effects: effects}, nil
		},
	}
	bookings.DataSubject = func(_ string, e guestBooked) string { return e.Guest } // "" changes nothing
	bookings.PerTenant = true                                                      // it also goes with its tenant
	return bookings
}

func TestErasedHotelLeavesNoneOfItsGuests(t *testing.T) {
	db := openShop(t)
	digest := occurrence.Define[string]("digest", occurrence.JobOptions{})
	profiles := newGuestBookings()
	profiles.PerTenant = false
	command := func(ctx context.Context, m durable.Machine[int, guestBooked, guestBooked], owner string, e guestBooked) {
		_, err := durable.NewHost(db, m, &durable.HostOptions{Create: true}).Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: "1"}, e)
		require.NoError(t, err)
	}
	hotelOf := func(name string) countersign.Namespace {
		return countersign.Namespace{EventStore: "default", Name: name}
	}
	for _, name := range []string{"alp", "sea"} {
		guest, address := name+"/guest-7", "ann@"+name+".example"
		ctx := countersign.WithDataSubject(countersign.WithTenant(t.Context(), hotelOf(name)), guest)
		command(ctx, newGuestBookings(), name+"/booking-1", guestBooked{guest, address})
		command(t.Context(), profiles, name+"/profile-1", guestBooked{guest, address})
		err := digest.Schedule(ctx, db, "@weekly", address, &occurrence.ScheduleOptions{ID: "digest/" + guest, DataSubject: guest})
		require.NoError(t, err)
		_, err = digest.Record(ctx, db, address, &occurrence.RecordOptions{Scope: hotelOf(name).Scope(), UniqueKey: guest})
		require.NoError(t, err)
		_, err = once.Do(ctx, db, once.Message{Handler: "profile", ID: name}, func(context.Context, *sqlite.Tx) (string, error) { return address, nil })
		require.NoError(t, err)
	}
	erase := func() bool {
		isComplete, leftAlone, err := eraseHotel(t.Context(), db, ops.Decision{Operator: "ann", Reason: "closed"}, hotelOf("alp"), []string{"alp/guest-7"})
		require.NoError(t, err)
		assert.Empty(t, leftAlone)
		return isComplete
	}
	require.False(t, erase(), "the profile has an unsent effect without a tenant")
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan error)
	accept := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
	go func() { stopped <- relay.New(db, accept, relay.Options{}).Run(ctx) }()
	for deadline := time.Now().Add(time.Minute); !erase(); time.Sleep(20 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), "the erasure does not end")
	}
	stop()
	<-stopped

	var export, stored strings.Builder
	require.NoError(t, storeadmin.Export(t.Context(), db.Store, &export))
	for text := range strings.SplitSeq(export.String(), `"`) {
		decoded, _ := base64.StdEncoding.DecodeString(text) // only payloads are in base64
		stored.WriteString(text + string(decoded))
	}
	assert.NotContains(t, stored.String(), "ann@alp.example")
	assert.Contains(t, stored.String(), "ann@sea.example")
}
