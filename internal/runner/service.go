package runner

import (
	"context"
	"log/slog"
	"time"
)

// A Service has what a consumer takes from the options of package app. It is a context value, because a function of
// app.Service.Add has no other parameter.
type Service struct {
	StopTimeout time.Duration // for a consumer that has none
	Logger      *slog.Logger  // likewise; can be nil
}

type serviceKey struct{}

// WithService returns the context for the consumers of a service.
func WithService(ctx context.Context, s Service) context.Context {
	return context.WithValue(ctx, serviceKey{}, s)
}

// ServiceOf returns the zero value outside of a service.
func ServiceOf(ctx context.Context) Service {
	s, _ := ctx.Value(serviceKey{}).(Service)
	return s
}
