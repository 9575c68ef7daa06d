package app

import (
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
)

// closeUnusedAtShutdown makes a server close the connections that have not begun a request, as browsers and connection pools leave
// them. Shutdown would wait five seconds for them, although it serves no new request.
func closeUnusedAtShutdown(server *http.Server) {
	var mu sync.Mutex
	unused := map[net.Conn]bool{}
	usersHook := server.ConnState
	server.ConnState = func(conn net.Conn, state http.ConnState) {
		mu.Lock()
		if state == http.StateNew {
			unused[conn] = true
		} else {
			delete(unused, conn)
		}
		mu.Unlock()
		if usersHook != nil {
			usersHook(conn, state)
		}
	}
	server.RegisterOnShutdown(func() {
		mu.Lock()
		closing := slices.Collect(maps.Keys(unused))
		mu.Unlock()
		for _, conn := range closing {
			_ = conn.Close() // nothing was sent on it
		}
	})
}
