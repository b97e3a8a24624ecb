package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/lockerd/lockerd/systest/farm"
)

// startRedis starts a server that writes each change to disk before it answers, as the other systems
// do. By default, Redis answers without waiting for the disk.
func startRedis(d *daemons, program string, addrs []farm.Address) (version string, systems []*system, err error) {
	return runRedis(d, program, addrs[0], "--appendonly", "yes", "--appendfsync", "always")
}

// startDisklessRedis starts a server that keeps its locks only in memory.
func startDisklessRedis(d *daemons, program string, addrs []farm.Address) (version string, systems []*system, err error) {
	return runRedis(d, program, addrs[0], "--appendonly", "no")
}

func runRedis(d *daemons, program string, a farm.Address, args ...string) (version string, systems []*system, err error) {
	err = d.run(program, append(args, "--bind", a.Host, "--port", fmt.Sprint(a.Port), "--dir", filepath.Clean(d.dir), "--save", "")...)
	if err != nil {
		return "", nil, err
	}
	// Make the pool large enough to give each client its own connection. That is faster than the
	// default pool, which has ten connections per processor.
	c := redis.NewClient(&redis.Options{Addr: a.Client(), PoolSize: 1000})
	err = d.await(func(ctx context.Context) error {
		info, err := c.Info(ctx, "server").Result()
		_, version, _ = strings.Cut(info, "redis_version:")
		version, _, _ = strings.Cut(version, "\r")
		version = "Redis " + version
		return err
	})
	connect := func(_ context.Context, i int, lock string) (locker, error) {
		return &redisLock{c, lock, fmt.Sprint("client-", i)}, nil
	}
	return version, []*system{{name: "Redis", connect: withLockers(connect)}}, err
}

// redisLock is a key that exists while the lock is held. Its value is the owner's name. This lock has
// no queue.
type redisLock struct {
	client     *redis.Client
	key, owner string
}

func (l *redisLock) Lock(ctx context.Context) error {
	ok, err := l.client.SetNX(ctx, l.key, l.owner, time.Minute).Result()
	if err == nil && !ok {
		err = errors.New("another client has the lock")
	}
	return err
}

// unlock deletes the key if it still belongs to the owner.
var unlock = redis.NewScript(`return redis.call("GET", KEYS[1]) == ARGV[1] and redis.call("DEL", KEYS[1])`)

func (l *redisLock) Unlock(ctx context.Context) error {
	err := unlock.Run(ctx, l.client, []string{l.key}, l.owner).Err()
	if errors.Is(err, redis.Nil) { // the script has returned false, which Redis turns into nil
		err = errors.New("the lock has been lost")
	}
	return err
}
