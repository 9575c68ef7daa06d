package main

import (
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote"
)

// soleCaller is the name of whoever has the token of the environment.
const soleCaller = "admin"

// An access knows the tokens that are valid now. The handler also asks it while a stream is open, so a removed token loses its streams.
type access struct {
	current atomic.Pointer[func(*http.Request) (remote.Caller, error)]
}

func (a *access) authenticate(r *http.Request) (remote.Caller, error) { return (*a.current.Load())(r) }

// useToken gives one token its rights in the default event store.
func (a *access) useToken(token string) error {
	if err := checkToken(token); err != nil {
		return fmt.Errorf("%s %w", tokenVariable, err)
	}
	scope := countersign.Scope{EventStore: countersign.DefaultScope().EventStore}
	caller := remote.Caller{Name: soleCaller, Scopes: []countersign.Scope{scope}, Rights: soleRights}
	a.current.Store(new(remote.Tokens(map[string]remote.Caller{token: caller})))
	return nil
}

// useFile takes the content of a tokens file. Only a running server accepts one without callers, so that the last can be removed.
func (a *access) useFile(contents [][]byte) error {
	callers, err := parseTokens(contents[0])
	if err != nil {
		return err
	}
	if len(callers) == 0 && a.current.Load() == nil {
		return errors.New("there is no caller")
	}
	a.current.Store(new(remote.Tokens(callers)))
	return nil
}
