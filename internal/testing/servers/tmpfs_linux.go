package servers

import "syscall"

// hasRoomInMemory reports whether memoryFolder can hold the databases and programs of all tests.
func hasRoomInMemory() bool {
	const neededBytes = 8 << 30
	var stat syscall.Statfs_t
	if err := syscall.Statfs(memoryFolder, &stat); err != nil {
		return false
	}
	canRunPrograms := stat.Flags&(syscall.MS_NOEXEC|syscall.MS_RDONLY) == 0
	return canRunPrograms && stat.Bavail*uint64(stat.Bsize) >= neededBytes
}
