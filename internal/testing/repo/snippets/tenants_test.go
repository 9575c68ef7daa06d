package snippets_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type Booking struct{ ID, Room string }

var (
	Stay    = flow.Define[Booking, string]("stay", flow.Options{PerTenant: true})
	Payment = flow.NewSignal[int]("payment")
	Confirm = occurrence.Define[Booking]("confirm", occurrence.JobOptions{PerTenant: true})
)

func authenticate(r *http.Request) (hotel string, ok bool) {
	hotel, _, ok = r.BasicAuth()
	return hotel, ok
}

func withHotel(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, ok := authenticate(r) // your own code
		if !ok {
			http.Error(w, "unknown hotel", http.StatusUnauthorized)
			return
		}
		ctx := countersign.WithTenant(r.Context(), countersign.Namespace{EventStore: "hotels", Name: name})
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

func TestTenantsOfTheGuideToCustomers(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	var confirmed []string
	sendConfirmation := func(hotel string, b Booking) error {
		confirmed = append(confirmed, hotel+" "+b.Room)
		return nil
	}

	service := app.New(db, app.Options{Scope: countersign.Scope{EventStore: "hotels"}})
	Confirm.Handle(service.Worker, func(ctx context.Context, b Booking, _ occurrence.Claimed) error {
		hotel, err := countersign.TenantOf(ctx)
		if err != nil {
			return err
		}
		return sendConfirmation(hotel.Name, b)
	})
	Stay.Handle(service.Worker, func(f *flow.Run, b Booking) (string, error) {
		if _, err := Payment.Await(f, "payment", 0); err != nil {
			return "", err
		}
		return flow.Tx(f, db, "confirm", func(ctx context.Context, tx *memory.Tx) (string, error) {
			_, err := Confirm.Record(ctx, tx, b, nil)
			return b.Room, err
		})
	})

	routes := http.NewServeMux()
	routes.HandleFunc("/book/{id}/{room}", func(_ http.ResponseWriter, r *http.Request) {
		ctx, booking := r.Context(), Booking{ID: r.PathValue("id"), Room: r.PathValue("room")}
		_, err := Stay.Start(ctx, db, booking, &occurrence.RecordOptions{ID: booking.ID})
		assert.NoError(t, err)
	})
	routes.HandleFunc("/pay/{id}", func(_ http.ResponseWriter, r *http.Request) {
		ctx, id, cents := r.Context(), r.PathValue("id"), 100
		err := Payment.Send(ctx, db, Stay.Ref(id), cents)
		assert.NoError(t, err)
	})
	routes.HandleFunc("/upgrade", func(_ http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		err := Confirm.Configure(ctx, db, occurrence.ConfigureTrigger{LiveLeases: 10})
		assert.NoError(t, err)
	})
	post := func(hotel, path string) {
		request, response := httptest.NewRequest(http.MethodPost, path, nil), httptest.NewRecorder()
		request.SetBasicAuth(hotel, "")
		withHotel(routes).ServeHTTP(response, request)
		require.Equal(t, http.StatusOK, response.Code)
		countersigntest.Settle(t, service)
	}

	post("alp", "/book/1/12")
	post("sea", "/book/1/34")
	post("sea", "/upgrade")
	post("sea", "/pay/1")
	assert.Equal(t, []string{"sea 34"}, confirmed)
	post("alp", "/pay/1")
	assert.Equal(t, []string{"sea 34", "alp 12"}, confirmed)
}
