package ack_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLogAndDeadLetterTellWhatIsSafe(t *testing.T) {
	secret := errors.New("card 4242")
	declined := errors.New("declined")
	for name, c := range map[string]struct {
		err          error
		want         string
		isDeadLetter bool
		hasHint      bool
	}{
		"safe failure":        {err: ack.Safe(declined), want: "declined", isDeadLetter: true},
		"other failure":       {err: secret, want: "*errors.errorString", isDeadLetter: true, hasHint: true},
		"failed statement":    {err: &pgconn.PgError{Code: "42P01", Message: "card 4242"}, want: "SQLSTATE 42P01", isDeadLetter: true, hasHint: true},
		"refusal of safe one": {err: once.Refuse(ack.Safe(declined)), want: "declined"},
		"safe refusal":        {err: ack.Safe(once.Refuse(declined)), want: "declined"},
		"other refusal":       {err: once.Refuse(secret), want: "*once.RefusedError", hasHint: true},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			source := finiteSource{make(oneShotBroker, 1)}
			source.send("1")
			var log bytes.Buffer
			options := ack.Options{Concurrency: 1, AttemptLimit: 1, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			err := ack.Once(t.Context(), source, db, "h", func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, c.err }, options)
			require.ErrorIs(t, err, countersign.ErrClosed)

			assert.Contains(t, log.String(), c.want)
			assert.NotContains(t, log.String(), "card")
			assert.Equal(t, c.hasHint, strings.Contains(log.String(), "wrap it in ack.Safe"))
			assert.Equal(t, c.isDeadLetter, strings.Contains(log.String(), "dead letter"))
			if c.isDeadLetter {
				page, err := db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
				require.NoError(t, err)
				require.Len(t, page.Deliveries, 1)
				assert.Contains(t, page.Deliveries[0].Reason, c.want)
				assert.NotContains(t, page.Deliveries[0].Reason, "card")
			}
		})
	}
}
