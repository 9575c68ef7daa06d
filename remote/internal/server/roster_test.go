package server

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

func TestRemoteWorkerIsListedWithWhatItClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		server := serve(t, db)
		c := server.admin(overJSON)
		listed := func() ops.Process {
			pass(time.Second)
			list, err := ops.ReadProcesses(t.Context(), db)
			require.NoError(t, err)
			require.Len(t, list.Processes, 1)
			return list.Processes[0]
		}
		c.attend(home, "w")
		p := listed()
		assert.True(t, p.Remote)
		assert.Equal(t, "w", p.Name)
		assert.Equal(t, []ops.Duty{{Kind: ops.TriggerPlace, Scope: home, Partial: true}}, p.Duties)

		claim := func(triggers ...string) {
			_, err := c.ClaimOccurrences(t.Context(), &pb.ClaimOccurrencesRequest{Scope: wire.EncodeScope(home), Worker: "w", Triggers: triggers})
			require.NoError(t, err)
		}
		claim("mail")
		claim("bill")
		p = listed()
		assert.Equal(t, []ops.Duty{{Kind: ops.TriggerPlace, Scope: home, Names: []string{"bill", "mail"}}}, p.Duties)
		claim("mail")
		assert.Equal(t, p, listed(), "a claim that says nothing new writes nothing")
		claim()
		assert.True(t, listed().Duties[0].All)

		server.Close()
		assert.True(t, listed().Silent)
	})
}

// withHeaders adds headers to each request.
type withHeaders struct {
	next    http.RoundTripper
	headers map[string]string
}

func (w withHeaders) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	for name, value := range w.headers {
		r.Header.Set("countersign-"+name, value)
	}
	return w.next.RoundTrip(r)
}

func TestRemoteWorkerIsListedWithItsHeaders(t *testing.T) {
	cases := []struct {
		headers map[string]string
		want    ops.Process
	}{
		{},
		{
			headers: map[string]string{"program": "mailer", "host": "mail-1", "pid": "7", "version": "v2+dirty", "library": "(devel)"},
			want:    ops.Process{Program: "mailer", Host: "mail-1", PID: 7, Version: "v2+dirty", Library: "(devel)"},
		},
		{
			headers: map[string]string{"program": "a\tb\u202e", "host": "a\xffb", "pid": "seven", "version": strings.Repeat("v", 2_000)},
			want:    ops.Process{Program: "a?b?", Host: "a?b", Version: strings.Repeat("v", 128)},
		},
		{headers: map[string]string{"pid": "-1"}},
		{headers: map[string]string{"pid": "2147483648"}},
	}
	inBubbles(t, func(t *testing.T, p protocol) {
		for _, test := range cases {
			db := newStore(t)
			c := serve(t, db).admin(p)
			c.http.Transport = withHeaders{next: c.http.Transport, headers: test.headers}
			require.NoError(t, c.attend(home, "w").failure())
			list, err := ops.ReadProcesses(t.Context(), db)
			require.NoError(t, err)
			require.Len(t, list.Processes, 1)
			got := list.Processes[0]
			assert.Equal(t, test.want, ops.Process{Program: got.Program, Host: got.Host, PID: got.PID, Version: got.Version, Library: got.Library})
		}
	})
}
