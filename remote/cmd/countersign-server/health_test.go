package main

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"connectrpc.com/grpcreflect/v2"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A probedStore counts the reads of probes, and can fail them.
type probedStore struct {
	store.Backend
	reads  atomic.Int64
	isDown atomic.Bool
}

func (s *probedStore) ReadAnswer(ctx context.Context, handler, id string) (*once.Answered, error) {
	s.reads.Add(1)
	if s.isDown.Load() {
		return nil, errors.New("the database is down")
	}
	return s.Backend.ReadAnswer(ctx, handler, id)
}

// The wrappers have the same bytes as the messages of the health protocol, so they check the command's own description of those.
func TestHealthReflectsTheDatabase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := &probedStore{Backend: adapter.Of(newMemory(t))}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		anybody := newPipeServer(ctx, t, db).endpoint(t, true).as("")
		client := anybody.connect(connecthttp.WithGRPC())
		check := func(service string) (int32, error) {
			var status wrapperspb.Int32Value
			err := client.CallUnary(t.Context(), connect.Spec{Procedure: "/grpc.health.v1.Health/Check"}, wrapperspb.String(service), &status)
			return status.GetValue(), err
		}
		spec := connect.Spec{StreamType: connect.StreamTypeServer, Procedure: "/grpc.health.v1.Health/Watch"}
		watch, err := client.CallServerStream(t.Context(), spec, wrapperspb.String(""))
		require.NoError(t, err)
		expect := func(overGRPC int32, overHTTP int) {
			var watched wrapperspb.Int32Value
			require.NoError(t, watch.Receive(&watched))
			assert.Equal(t, overGRPC, watched.GetValue())
			before := db.reads.Load()
			for range 20 {
				for _, service := range []string{"", storeService} {
					status, err := check(service)
					require.NoError(t, err)
					assert.Equal(t, overGRPC, status)
				}
				status, _ := anybody.send(t, http.MethodGet, "/healthz", "")
				assert.Equal(t, overHTTP, status)
			}
			assert.LessOrEqual(t, db.reads.Load()-before, int64(1))
		}

		expect(1, http.StatusOK)
		db.isDown.Store(true)
		expect(2, http.StatusServiceUnavailable)
		db.isDown.Store(false)
		expect(1, http.StatusOK)
		_, err = check("other.Service")
		assert.Equal(t, connect.CodeNotFound, connect.CodeOf(err))
		_, body := anybody.send(t, http.MethodPost, "/grpc.health.v1.Health/Check", "{}")
		assert.JSONEq(t, `{"status": "SERVING"}`, body)

		stoppedAt := time.Now()
		stop()
		var last wrapperspb.Int32Value
		require.NoError(t, watch.Receive(&last))
		assert.Equal(t, int32(2), last.GetValue())
		assert.Equal(t, connect.CodeUnavailable, connect.CodeOf(watch.Receive(&last)))
		assert.Less(t, time.Since(stoppedAt), stopTimeout)
	})
}

func TestReflectionDescribesEveryService(t *testing.T) {
	t.Parallel()
	anybody := start(t, withToken, "-create", newPath(t, "shop.db")).overHTTP2(t).as("")
	client := grpcreflect.NewClient(anybody.connect(connecthttp.WithGRPC()))
	stream := client.NewStream(t.Context())
	defer stream.Close()
	services, err := stream.ListServices()
	require.NoError(t, err)
	assert.Subset(t, services, []protoreflect.FullName{storeService, healthService})

	var set descriptorpb.FileDescriptorSet
	for _, service := range services {
		files, err := stream.FileContainingSymbol(service)
		require.NoError(t, err, service)
		set.File = append(set.File, files...)
	}
	files, err := protodesc.NewFiles(&set)
	require.NoError(t, err)
	_, err = files.FindDescriptorByName(storeService + ".RecordOccurrence")
	assert.NoError(t, err)

	for _, service := range []string{grpcreflect.ReflectV1ServiceName, grpcreflect.ReflectV1AlphaServiceName} {
		status, _ := anybody.send(t, http.MethodGet, "/"+service+"/ServerReflectionInfo", "")
		assert.Equal(t, http.StatusMethodNotAllowed, status, "%s must be mounted", service)
	}
}
