package snippets_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTenantsOfTheGuideUseTheSameNumbers(t *testing.T) {
	db := memory.New()
	bookingMachine := durable.Machine[string, string, string]{
		IDPrefix: "booking-", Version: 1, PerTenant: true,
		Apply: func(_, room string) string { return room },
		Decide: func(_, room string) (durable.Decision[string], error) {
			return durable.Decision[string]{Events: []string{room}}, nil
		},
	}
	bookings := durable.NewHost(db, bookingMachine, &durable.HostOptions{Create: true})
	reserveRoom := func(ctx context.Context, _ *memory.Tx) (string, error) {
		hotel, err := countersign.TenantOf(ctx)
		return "a room of " + hotel.Name, err
	}
	book := func(ctx context.Context, requestID, number string, body []byte) error {
		hotel, err := countersign.TenantOf(ctx)
		if err != nil {
			return err
		}
		message := once.Message{Handler: "reserve", ID: hotel.Name + "/" + requestID, Body: body, PublishedNow: true}
		room, err := once.Do(ctx, db, message, reserveRoom)
		require.NoError(t, err)
		inbox := durable.Inbox{ID: requestID, Fingerprint: durable.Fingerprint(body), PublishedNow: true}

		owner := "booking-" + hotel.Name + "/" + number // the machine's IDPrefix comes first
		_, err = bookings.Handle(ctx, durable.Grant{Owner: owner}, inbox, room)
		return err
	}
	for _, name := range []string{"alp", "sea"} {
		ctx := countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "hotels", Name: name})
		require.NoError(t, book(ctx, "1", "7", []byte("{}")))
		room, _, err := bookings.State(ctx, "booking-"+name+"/7")
		require.NoError(t, err)
		assert.Equal(t, "a room of "+name, room)
	}
}
