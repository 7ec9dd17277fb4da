from itertools import product

from fleet.model.scheduling.neighbour_rules import Search
from fleet.model.scheduling.siblings import Kin, SiblingIndex

ANY_ROLE = Search(frozenset({("role", None)}))
DATABASE = Search(frozenset({("role", "db")}))
SHOP_DATABASE = Search(frozenset({("role", "db"), ("app", "shop")}))


def avoids(instance, other):
    return any(search.matches(other.tags) for search in instance.avoids)


def test_index_agrees_with_a_comparison_of_all_pairs():
    all_tags = [{}, {"role": "db"}, {"role": "web", "app": "shop"}, {"role": "db", "app": "shop"}]
    all_searches = [(), (ANY_ROLE,), (DATABASE,), (SHOP_DATABASE,), (ANY_ROLE, SHOP_DATABASE)]
    instances = [
        Kin(uuid=str(number), tags=tags, avoids=frozenset(searches))
        for number, (tags, searches) in enumerate(product(all_tags, all_searches))
    ]
    index = SiblingIndex(instances)
    for instance in instances:
        expected = {other.uuid for other in instances if avoids(instance, other) or avoids(other, instance)}
        assert index.group_of(instance.uuid) == expected


def test_replicas_share_one_group_whatever_their_other_tags_are():
    index = SiblingIndex(Kin(uuid=name, tags={"role": "db", "id": name}, avoids=frozenset({DATABASE})) for name in "ab")
    assert index.group_of("a") is index.group_of("b")


def test_an_instance_is_not_its_own_sibling():
    index = SiblingIndex([Kin(uuid="only", tags={"role": "db"}, avoids=frozenset({DATABASE}))])
    assert index.group_of("only") == index.group_of("untagged") == set()
