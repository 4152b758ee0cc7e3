from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = [migrations.CreateModel("Row", [("number", models.BigIntegerField(primary_key=True, serialize=False))])]
