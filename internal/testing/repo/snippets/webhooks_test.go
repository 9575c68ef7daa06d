package snippets_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type Change struct{ Customer, Body string }

var Notify = occurrence.Define[Change]("notify", occurrence.JobOptions{
	Limits: []*occurrence.Limit{Endpoint}, Timeout: 10 * time.Second, // no Attempts, so it keeps its order key
}).WithLimitKey(func(c Change) string { return c.Customer })

// hotelEndpoints has the URL of each hotel, and what has arrived there. The URL "down" hangs.
type hotelEndpoints struct {
	mu      sync.Mutex
	urls    map[string]string
	arrived map[string][]string
}

func (h *hotelEndpoints) lookUp(_ context.Context, customer string) (string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.urls[customer], nil
}

func (h *hotelEndpoints) post(ctx context.Context, url, _, body string) error {
	if url == "down" {
		<-ctx.Done()
		return ctx.Err()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.arrived[url] = append(h.arrived[url], body)
	return nil
}

func (h *hotelEndpoints) bodiesAt(url string) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.arrived[url]
}

func TestHangingEndpointDelaysOnlyItsOwnWebhooks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		hotels := &hotelEndpoints{urls: map[string]string{"alp": "down", "sea": "sea"}, arrived: map[string][]string{}}
		lookUpURL, post := hotels.lookUp, hotels.post

		publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
			customer, _, _ := strings.Cut(p.Owner, "/") // as in "alp/booking-7"
			change := Change{Customer: customer, Body: string(p.Effect.Payload.Bytes)}
			_, err := Notify.Record(ctx, db, change, &occurrence.RecordOptions{ID: p.ID, OrderKey: p.Owner})
			return err
		})
		twice := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error { // as after a crash
			assert.NoError(t, publisher(ctx, p))
			return publisher(ctx, p)
		})
		service := app.New(db, app.Options{Publisher: twice, Keep: app.Forever, Logger: slog.New(slog.DiscardHandler)})
		Notify.Handle(service.Worker, func(ctx context.Context, c Change, job occurrence.Claimed) error {
			url, err := lookUpURL(ctx, c.Customer)
			if err != nil {
				return err
			}
			return post(ctx, url, job.GlobalID, c.Body)
		})
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { assert.NoError(t, service.Run(ctx)) })

		bookings := durable.NewHost(db, durable.Machine[int, int, int]{
			Version: 1,
			Apply:   func(_, n int) int { return n },
			Decide: func(_, n int) (durable.Decision[int], error) {
				return durable.Decision[int]{Events: []int{n}, Effects: []durable.EffectRequest{{Kind: "changed", Payload: n}}}, nil
			},
		}, &durable.HostOptions{Create: true})
		change := func(owner string, n int) {
			_, err := bookings.Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: fmt.Sprint(n), PublishedNow: true}, n)
			require.NoError(t, err)
		}
		const others = 40 // more than a worker has slots
		for i := range others {
			change(fmt.Sprint("alp/booking-", i), 0)
		}
		time.Sleep(time.Second)
		for n := 1; n <= 3; n++ {
			change("alp/booking-0", n)
			change("sea/booking-0", n)
		}
		time.Sleep(2 * time.Second)
		assert.Equal(t, []string{"1", "2", "3"}, hotels.bodiesAt("sea"))

		time.Sleep(time.Minute)
		hotels.mu.Lock()
		hotels.urls["alp"] = "alp"
		hotels.mu.Unlock()
		time.Sleep(time.Minute)
		bodies := strings.Join(hotels.bodiesAt("alp"), "")
		assert.Len(t, bodies, others+3)
		assert.Equal(t, "123", strings.ReplaceAll(bodies, "0", ""))
	})
}
