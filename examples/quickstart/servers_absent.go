//go:build !servers

package main

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
)

// This build has no store on a server: main leaves those to the build with servers.go.
const hasServerDrivers = false

func openServer(context.Context, place, countersign.Clock) (backend, error) {
	return nil, errors.ErrUnsupported
}

func dropFromServer(context.Context, backend, place) error { return nil }

func shopRunnersOnServer(backend) []func(context.Context) error { return nil }
