//go:build unix

package databases_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// folderVariable is the environment variable with the folder of [receiverFile].
const folderVariable = "COUNTERSIGN_TEST_RECEIVER"

// receiverFile returns the name of the file that stands for the outside world.
func receiverFile(at processes.Place) string {
	return filepath.Join(os.Getenv(folderVariable), at.Kind)
}

// TestRelayingProcess runs in the processes of the next test.
func TestRelayingProcess(t *testing.T) {
	db, at := processes.Open(t)
	file, err := os.OpenFile(receiverFile(at), os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	o := relay.Options{Lease: time.Second, AttemptLimit: 1000}
	if at.Kind == "mongo" {
		o.Lease = 10 * time.Second
	}
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		processes.Step()
		time.Sleep(5 * time.Millisecond) // as over a network, so that many are under way when the process is killed
		_, err := fmt.Fprintf(file, "\n%s %s %s received", p.ID, p.Owner, p.Effect.ID)
		return err
	})
	// A short lease lets others take over soon after a kill. If the machine is too slow to get anything
	// done within it, the process lives on, and tries a longer one.
	for ; ; o.Lease *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*o.Lease)
		err := relay.New(db, publisher, o).Run(ctx)
		cancel()
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
}

func payload(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
}

// fillOutbox commits four effects at a time for each owner. The owners commit concurrently, so that
// they share transactions.
func fillOutbox(t *testing.T, db durable.Store, owners, commits int) {
	t.Helper()
	for m := range commits {
		var effects []durable.Intent
		for _, c := range "abcd" {
			id := fmt.Sprintf("%02d%c", m, c)
			effects = append(effects, durable.Intent{ID: id, Payload: payload(id)})
		}
		errs := make([]error, owners)
		var committing sync.WaitGroup
		for n := range owners {
			committing.Go(func() {
				commit := durable.Commit{
					Owner: fmt.Sprint("owner-", n), Create: true, ExpectedPosition: uint64(m),
					Inbox: durable.Inbox{ID: fmt.Sprint(m)}, State: durable.Append(payload("event")), Effects: effects,
				}
				for range 10 { // on a busy machine, a transaction can outlast the server's limit
					_, errs[n] = db.CommitOwner(t.Context(), commit)
					if errs[n] == nil {
						return
					}
				}
			})
		}
		committing.Wait()
		require.NoError(t, errors.Join(errs...))
	}
}

// Relays are killed at random. Each effect is published, and gets one receipt. Whoever recognises repetitions by their
// id sees each one once, and those of an owner in order.
func TestKilledRelaysLoseNothing(t *testing.T) {
	t.Setenv(folderVariable, t.TempDir())
	onSample(t, "sqlite", func(t *testing.T, db processes.Database, at processes.Place) {
		owners, commits, k := 500, 10, processes.Kills{Processes: 2, Steps: 600, Most: 1000}
		if !tier.IsThorough() {
			owners, commits, k.Steps = 60, 5, 150
		}
		if at.Kind == "mongo" { // what a transaction has locked stays locked for a while after its process was killed
			owners, commits, k = 40, 5, processes.Kills{Processes: 2, Steps: 100, Most: 3}
		}
		name := receiverFile(at)
		require.NoError(t, os.WriteFile(name, nil, 0o600))
		fillOutbox(t, db, owners, commits)
		finished := 0 // owners that need no other look
		kills := processes.KillAtRandom(t, "TestRelayingProcess", at, k, func() bool {
			for ; finished < owners; finished++ {
				pending, err := db.ReadPending(t.Context(), durable.ReadPending{Owner: fmt.Sprint("owner-", finished), Limit: 1})
				if err != nil || len(pending) > 0 {
					return false
				}
			}
			return true
		})
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		seen, received, total := map[string]bool{}, map[string][]string{}, 0
		for line := range strings.Lines(string(text)) {
			var id, owner, effect, end string
			if _, _ = fmt.Sscan(line, &id, &owner, &effect, &end); end != "received" {
				continue // the process was killed while it wrote
			}
			if total++; !seen[id] {
				seen[id] = true
				received[owner] = append(received[owner], effect)
			}
		}
		for n := range owners {
			owner := fmt.Sprint("owner-", n)
			img, err := durable.Recover(t.Context(), db, owner)
			require.NoError(t, err)
			require.Len(t, img.Receipts, 4*commits)
			var want []string
			for _, e := range img.Outbox { // the ids are in the order in which the effects were accepted
				want = append(want, e.ID)
			}
			assert.Equal(t, want, received[owner])
		}
		t.Logf("%d effects, published %d times, %d processes killed", 4*owners*commits, total, kills)
	})
}
