# shellcheck shell=bash
# The steps of make kubetest. All follow the step install. The step agents comes last, because the others
# show what happens without agents.
. scripts/vmtest/common.sh
patience=240
export LOCKERD_CLIENT_CONFIG=$work/bare/client.toml

cluster() { scripts/kubetest/cluster "$@"; }
k() { cluster kubectl --request-timeout 5m "$@"; }
# ctl runs lockctl on the bare host.
ctl() { cluster on b1 lockctl "$@"; }
apply() { k apply --warnings-as-errors "$@"; } # Pod Security warns of a template whose pods it would refuse
rolled_out() { k -n "$1" rollout status --timeout 4m "$2" >/dev/null; }
has_three_voters() { prints 3 eval "ctl status | grep -cE ' (voter|leader) +yes'"; }
healthy() { has_three_voters && shows ^Healthy ctl status; }

show_logs() {
	set +e
	trap - ERR
	k get pods -A -o wide
	k get events -A --field-selector type=Warning | tail -n 20
	k get pods -A --no-headers | while read -r namespace pod _; do k -n "$namespace" logs --prefix --tail 15 "$pod" </dev/null; done
	ctl status
	ctl locks
}

# pod NAME NODE WORD... starts the pod of the example pool.yaml with another command, and with the folder /srv of all hosts.
pod() {
	k create --dry-run=client -o json -f deploy/kubernetes/examples/pool.yaml | jq --arg name "$1" --arg node "$2" \
		--argjson command "$(printf '%s\n' "${@:3}" | jq -nR '[inputs]')" '
		{apiVersion: "v1", kind: "Pod", metadata: {name: $name}, spec: .spec.template.spec} | .spec.nodeName = $node |
		.spec.volumes += [{name: "srv", hostPath: {path: "/srv"}}] |
		.spec.containers[0] |= (.command = $command | del(.args) | .volumeMounts += [{name: "srv", mountPath: "/srv"}])' | k create -f -
}

# The judge uses nothing of lockerd: each job appends its name to a journal, and works on for a while after SIGTERM.
worker='trap "left=15" TERM; left=9000; while [ $((left -= 1)) -gt 0 ]; do echo $1 >>/srv/$0; sleep 0.2; done'
turns() { uniq "$KUBE_DIR/shared/$1" | xargs; }
steps() { wc -l <"$KUBE_DIR/shared/$1"; }
works_on() { await eval "[ \$(steps $1) -gt $(($(steps "$1") + 10)) ]"; }

# rivals LOCK [OPTION]... starts the pod LOCK-first on n1, which gets the lock, and LOCK-second on n2, which waits.
rivals() {
	pod "$1-first" n1 /lockerd/lockersh --lock "$@" -- sh -c "$worker" "$1" first
	await prints first turns "$1"
	pod "$1-second" n2 /lockerd/lockersh --lock "$@" -- sh -c "$worker" "$1" second
	await shows '"ticket"' ctl locks --json "$1"
}
# moved LOCK waits for the second job, and checks that the first one has not worked since.
moved() {
	await shows second turns "$1"
	works_on "$1"
	prints 'first second' turns "$1"
}
# stayed LOCK checks that the first job still works, and that the second one still waits.
stayed() {
	works_on "$1"
	prints first turns "$1"
	await shows '"ticket"' ctl locks --json "$1"
}
remove_pods() { k delete pods --all --grace-period 1 >/dev/null; }
# kill_pod POD kills the first process of a pod on n1, as the kernel does for lack of memory.
kill_pod() {
	local id
	id=$(k get pod "$1" -o 'jsonpath={.status.containerStatuses[0].containerID}')
	cluster on n1 ctr -n k8s.io tasks kill --signal KILL "${id#*//}"
}

# volume NAME NODE adds an empty disk, as a provisioner would.
volume() {
	cluster on "$2" mkdir "/var/lib/$1"
	k create -f - <<-END
		{apiVersion: v1, kind: PersistentVolume, metadata: {name: $1}, spec: {capacity: {storage: 4Gi}, accessModes: [ReadWriteOnce],
		local: {path: /var/lib/$1}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
		{key: kubernetes.io/hostname, operator: In, values: [$2]}]}]}}}}
	END
}

step_install() {
	for node in n1 n2 n3; do
		not cluster on $node ip route get 198.18.0.1 2>/dev/null # this only reads the routing table
		volume disk-$node $node
	done
	lockctl init --dir "$work/keys" --replace-after 30s lockerd-{0,1,2}.servers.lockerd.svc.cluster.local >/dev/null
	apply -k deploy/kubernetes
	k -n lockerd create secret generic server --from-file "$work/keys/server"
	k create secret generic lockerd-client --from-file "$work/keys/client"
	rolled_out lockerd statefulset/lockerd
	prints '0 0 0' k -n lockerd get pods -o 'jsonpath={..restartCount}'
	await shows ^Healthy k -n lockerd exec lockerd-0 -- lockctl status

	apply -k deploy/kubernetes/outside
	cluster boot b1
	cp -r "$work/keys/client" "$work/bare"
	sed -i '/^servers/c servers = ["192.0.2.12:31751", "192.0.2.13:31751"]\nhttp = ["192.0.2.12:31755", "192.0.2.13:31755"]' "$LOCKERD_CLIENT_CONFIG"
	await healthy
}

step_examples() {
	k create namespace jobs
	k label namespace jobs pod-security.kubernetes.io/{enforce,warn}=restricted
	k -n jobs create secret generic lockerd-client --from-file "$work/keys/client"
	# The bare host keeps licence 0, so all pods must take turns with the other one.
	cluster on b1 lockersh --lock licence --slots 2 -- sh -c 'touch /srv/taken; until [ -e /srv/done ]; do sleep 0.2; done' &
	await test -e "$KUBE_DIR/shared/taken"
	apply -n jobs -k deploy/kubernetes/examples
	k -n jobs create job --from cronjob/report report-1
	k -n jobs create job --from cronjob/report report-2
	k -n jobs wait --for condition=Complete --timeout 4m job/{simulate,report-1,report-2}
	touch "$KUBE_DIR/shared/done"
	wait $!
	prints 3 eval "k -n jobs logs -c simulate -l job-name=simulate | grep -c 'has licence 1$'"
	prints 1 eval "k -n jobs logs -c report -l 'job-name in (report-1, report-2)' | grep -c 'has the fence'"
	k -n jobs delete jobs,cronjobs --all
}

step_deleted() {
	rivals deleted
	k delete pod deleted-first
	moved deleted
	# With --force, Kubernetes forgets the pod while its job still works.
	rivals forced
	k delete pod forced-first --force
	moved forced
	remove_pods
}

# Without failover, only the ties can free the lock.
step_killed() {
	rivals killed --failover off
	kill_pod killed-first
	moved killed
	remove_pods
}

# The node has a server too.
step_cut() {
	rivals cut --failover 30s
	cluster unplug n1
	moved cut
	cluster plug n1
	await prints Failed k get pod cut-first -o 'jsonpath={.status.phase}'
	moved cut
	await healthy
	remove_pods
}

step_restart() {
	rivals restart
	k -n lockerd rollout restart statefulset/lockerd
	rolled_out lockerd statefulset/lockerd
	await healthy
	stayed restart
	# Now all servers get new addresses at once.
	k -n lockerd delete pods --all
	await healthy
	stayed restart
	k delete pod restart-first
	moved restart
	remove_pods
}

step_volume() {
	local node
	rivals volume
	node=$(k -n lockerd get pod lockerd-1 -o 'jsonpath={.spec.nodeName}')
	volume new-disk "$node"
	k -n lockerd delete pvc/data-lockerd-1 pod/lockerd-1
	await prints new-disk k -n lockerd get pvc data-lockerd-1 -o 'jsonpath={.spec.volumeName}'
	await healthy
	stayed volume
	# The new server must have the table and a vote, because the majority now depends on it.
	k -n lockerd scale statefulset/lockerd --replicas 2
	await not k -n lockerd get pod lockerd-2
	k delete pod volume-first
	moved volume
	k -n lockerd scale statefulset/lockerd --replicas 3
	await healthy
	remove_pods
}

step_agents() {
	apply -k deploy/kubernetes/agents
	k -n lockerd-agents create secret generic agent --from-file "$work/keys/agent"
	rolled_out lockerd-agents daemonset/agent

	# The shell of --for has no tie and no failover, so only the agent can free its lock.
	pod watched-first n1 sh -c "/lockerd/lockersh --lock watched --for \$\$\$\$ || exit; $worker" watched first
	await prints first turns watched
	pod watched-second n2 /lockerd/lockersh --lock watched -- sh -c "$worker" watched second
	pod barrier n3 /lockerd/pidwatch --wait watched-first:1
	await prints Running k get pod barrier -o 'jsonpath={.status.phase}'
	stayed watched
	prints Running k get pod barrier -o 'jsonpath={.status.phase}'
	kill_pod watched-first
	moved watched
	await prints Succeeded k get pod barrier -o 'jsonpath={.status.phase}'
	remove_pods

	not shows hostPID k -n lockerd-agents logs daemonset/agent 2>/dev/null
	k -n lockerd-agents patch daemonset agent --patch '{"spec": {"template": {"spec": {"hostPID": false}}}}'
	await shows hostPID k -n lockerd-agents logs --tail 50 -l app.kubernetes.io/component=agent
}
