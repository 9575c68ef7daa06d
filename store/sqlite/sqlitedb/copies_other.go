//go:build !linux

package sqlitedb

// Only Linux tells a process which of its descriptors hold locks.

func findOtherCopy(string) openBy { return byNoOtherCopy }

func hasSeveralCopies(string) bool { return false }
