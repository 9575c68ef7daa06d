//go:build !linux

package main

func hasRoomInMemory() bool { return false }
