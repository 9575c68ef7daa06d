package conformance

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The two servers have a handle each, so only the database connects them.
func TestPlaceThatOneServerFreesGoesToAClaimAtAnother(t *testing.T) {
	for name, database := range map[string]func(*testing.T) newDatabase{"memory": inMemory, "sqlite": onSQLite, "postgres": onPostgres, "mongo": onMongo} {
		t.Run(name, func(t *testing.T) {
			open := database(t)(t)
			connect := func() *remote.Client {
				db, err := open(t.Context(), storetest.OpenOptions{})
				require.NoError(t, err)
				server, err := startServer(db, overGRPC, &tally{})
				require.NoError(t, err)
				client := remote.NewClient(nil, server.URL, remote.ClientOptions{Token: tokenOf("worker"), GRPC: true})
				t.Cleanup(func() {
					assert.NoError(t, client.Close())
					server.stop()
					assert.NoError(t, store.Wrap(db).Close())
				})
				return client
			}
			first, second := connect(), connect()
			here, there := countersign.DefaultScope(), countersign.Application("default")
			for _, scope := range []countersign.Scope{here, there} {
				_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), first, 1, &occurrence.RecordOptions{Scope: scope, LimitKey: "a"})
				require.NoError(t, err)
			}
			limits := map[string][]occurrence.LimitDefinition{"mail": {{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}}}
			held, err := first.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: here, Worker: "first", Lease: occurrence.MaxLease, Limits: limits})
			require.NoError(t, err)
			require.Len(t, held, 1)

			claim := occurrence.ClaimOccurrences{Scope: there, Worker: "second"}
			early, err := second.ClaimOccurrences(t.Context(), claim)
			require.NoError(t, err)
			require.Empty(t, early)

			claim.Wait = patience
			awaited := make(chan []occurrence.Claimed, 1)
			go func() {
				claimed, err := second.ClaimOccurrences(t.Context(), claim)
				assert.NoError(t, err)
				awaited <- claimed
			}()
			_, err = first.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: here, Lease: held[0].Lease})
			assert.NoError(t, err)
			assert.Len(t, <-awaited, 1)
		})
	}
}
