"""Asks a cluster's replicas for reports and surveys, and refounds copies of their stores."""

import random

from protocols.partitions.commands import RequestReports, SurveyReplicas
from protocols.partitions.events import LeaderReported, ReplicasSurveyed
from protocols.partitions.membership.lost_majority import lost_partitions
from protocols.partitions.recovery.refounding import refound
from tests.support.protocols.partition_cluster import id_of, name_of


def report_at(cluster, name, *comparisons):
    request = len(cluster[name].saw(LeaderReported)) + 1
    cluster.submit(name, RequestReports(request, comparisons))
    cluster.run(0.3)
    answers = [each for each in cluster[name].saw(LeaderReported) if each.request == request]
    return next((report for answer in answers for report in answer.reports), None)


def survey(cluster, name):
    cluster[name].events.clear()
    cluster.submit(name, SurveyReplicas(7))
    cluster.run(0.1)
    answers = cluster[name].saw(ReplicasSurveyed)
    assert {each.peer for each in answers} == {peer.id for peer in cluster.running()}
    return lost_partitions(1, [replica for each in answers for replica in each.replicas])


def refound_copies(cluster, names, only=None):
    stores = {id_of(name): cluster[name].store for name in names}
    for store in stores.values():
        store.open()
    writes = refound(stores, stores, random.Random(cluster.rng.random()))
    for peer, write in (writes or {}).items():
        if only is None or name_of(peer) in only:
            stores[peer].apply(write)
    return writes is not None
