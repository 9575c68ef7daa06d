//go:build !linux

package servers

func hasRoomInMemory() bool { return false }
