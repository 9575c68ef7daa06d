package engine_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestKeyStoreIsBoundAgainAfterASavepointHasRolledThatBack(t *testing.T) {
	for name, isInSameTx := range map[string]bool{"in the same transaction": true, "after its commit": false} {
		t.Run(name, func(t *testing.T) {
			medium := memory.NewMedium()
			db := memory.OpenWith(medium, &memory.Options{Keys: memory.New()})
			types := []eventlog.EventType{{ID: "named", Schema: []byte("true")}}
			_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
			require.NoError(t, err)
			personal := eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: []eventlog.Event{named("ann")}}

			errDown := errors.New("down")
			err = db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
				_, err := once.In(ctx, tx, once.Message{Handler: "name", ID: "ann", PublishedNow: true}, func(ctx context.Context) (string, error) {
					_, err := tx.AppendEvents(ctx, personal)
					require.NoError(t, err)
					return "", errDown
				})
				require.ErrorIs(t, err, errDown)
				if !isInSameTx {
					return nil
				}
				_, err = tx.AppendEvents(ctx, personal)
				return err
			})
			require.NoError(t, err)
			if !isInSameTx {
				_, err = db.AppendEvents(t.Context(), personal)
				require.NoError(t, err)
			}

			_, err = memory.Open(medium).AppendEvents(t.Context(), personal)
			require.ErrorContains(t, err, "open it with its key store")
		})
	}
}
