package conformance

import (
	"net/http"
	"testing"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/stretchr/testify/require"
)

// changeSchedule uses the generated client, as other languages do, because the Go client has no schedules.
func changeSchedule(t *testing.T, db occurrence.Schedules, url string, p protocol) {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	var options []connecthttp.Option
	if p.options.GRPC {
		options = append(options, connecthttp.WithGRPC())
	}
	if p.options.JSON {
		options = append(options, connecthttp.WithProtoJSON())
	}
	client := countersignv1connect.NewStoreClient(connect.NewClient(connecthttp.NewTransport(&http.Client{Transport: asSuite{transport}}, url, options...)))
	requireSchedules := func(want int) {
		stored, err := db.ListSchedules(t.Context(), countersign.DefaultScope())
		require.NoError(t, err)
		require.Len(t, stored, want)
	}

	scope := &pb.Scope{EventStore: "default", Namespace: "default"}
	_, err := client.SetSchedule(t.Context(), &pb.SetScheduleRequest{Scope: scope, Trigger: "report", Cron: "@daily"})
	require.NoError(t, err)
	requireSchedules(1)
	_, err = client.RemoveSchedule(t.Context(), &pb.RemoveScheduleRequest{Scope: scope, Trigger: "report"})
	require.NoError(t, err)
	requireSchedules(0)
}

// asSuite adds the suite's token to each request.
type asSuite struct{ *http.Transport }

func (s asSuite) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+tokenOf("suite"))
	return s.Transport.RoundTrip(r)
}
